//! The parts of the command line that the full program and the client share.

pub mod completion;
pub mod compose;
pub mod help;
pub mod version;
