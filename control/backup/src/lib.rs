//! Storage for snapshots and backup repositories, in a directory or an S3 bucket, and the schedule of snapshots.
//!
//! Architecture invariant: the content of a snapshot is opaque; nothing here depends on the store.

mod client;
mod credentials;
mod destination;
mod directory;
mod file;
mod location;
mod name;
mod objects;
mod s3;
mod schedule;

pub use client::S3Options;
pub use destination::Destination;
pub use file::Listed;
pub use location::Location;
pub use name::Owner;
pub use objects::Objects;
pub use schedule::{Schedule, ScheduleStatus};
