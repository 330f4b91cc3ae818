//! Tests that build images with real containers. They need root and a static busybox in `$CORTEN_BUSYBOX`, and are
//! skipped with a message otherwise.

mod cache;
mod copy;
mod fixture;
mod run;
