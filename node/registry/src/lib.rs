//! An OCI distribution registry on the image store.
