//! Tests of the public interface.

mod admission;
mod conformance;
mod limits;
mod tables;
mod textproto;
