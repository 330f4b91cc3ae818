//! Storage for snapshot files, in a directory or an S3 bucket, and a schedule with retention.
//!
//! Architecture invariant: the content of a snapshot is opaque; nothing here depends on the store.

mod credentials;
mod destination;
mod directory;
mod location;
mod name;
mod s3;
mod schedule;

pub use destination::{Destination, Listed};
pub use location::Location;
pub use name::Owner;
pub use s3::S3Options;
pub use schedule::{Schedule, ScheduleStatus};
