//! The proxy in this process, between real sockets on the loopback interface.

mod access;
mod backend;
mod bad_input;
mod balancers;
mod fixture;
mod options;
mod traffic;
mod updates;
