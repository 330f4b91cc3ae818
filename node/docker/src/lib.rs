//! The Docker Engine API and the BuildKit endpoints.
