//! NetworkPolicy enforcement.
