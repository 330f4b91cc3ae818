//! Generates Rust code from the `.proto` files. `protox` parses them, so `protoc` is not needed.

use std::error::Error;

/// One file per protocol; each becomes a module in `src/lib.rs`.
const PROTOCOLS: &[&str] = &[
    "proto/cri.proto",
    "proto/csi.proto",
    "proto/deviceplugin.proto",
    "proto/etcd.proto",
    "proto/podresources.proto",
    "proto/registration.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=proto");
    let files = protox::compile(PROTOCOLS, ["proto"])?;
    tonic_prost_build::configure().bytes(".etcdserverpb").compile_fds(files)?;
    Ok(())
}
