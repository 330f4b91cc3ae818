//! The log of a detached cluster.

use std::fs;
use std::io::Write;

use corten_testkit::Program;

use super::{NONE, assert_contains, check, wait_for};

#[test]
fn the_log_is_rotated_and_recreated() {
    check(|sandbox| {
        sandbox.up().args(["-d", "--log=debug"]).run()?;
        let [log, rotated] = ["corten.log", "corten.log.1"].map(|name| sandbox.run_dir().join(name));
        let write_lines = || sandbox.kubectl(["get", "nodes"]).run();
        for _ in 0..3 {
            fs::File::options().append(true).open(&log)?.write_all(&vec![b'\n'; 2 << 20])?;
            write_lines()?;
            assert_eq!((log.metadata()?.len() >> 20, rotated.metadata()?.len() >> 20), (0, 2));
        }
        fs::remove_file(&log)?;
        write_lines()?;
        assert_contains(&sandbox.log(), "DEBUG");
        Ok(())
    });
}

#[test]
fn a_full_run_directory_is_survived_and_reported() {
    check(|sandbox| {
        // The sandbox's own tmpfs.
        Program::new(["mount", "-o", "remount,size=4m"]).args([sandbox.dir().join("run")]).run()?;
        sandbox.up().args(["-d", "--log=debug"]).run()?;
        let filled = fs::write(sandbox.dir().join("run/filler"), vec![0; 4 << 20]);
        assert_eq!(filled.map_err(|error| error.kind()), Err(std::io::ErrorKind::StorageFull));
        for _ in 0..10 {
            sandbox.kubectl(["get", "nodes"]).run()?;
        }
        assert_contains(&sandbox.corten("status", NONE).run()?, "RunDirectoryFull");
        wait_for(sandbox, "node/node-1", ".status.conditions[?(@.type=='HostProblem')].reason", "RunDirectoryFull")?;
        sandbox.corten("down", NONE).run().map(drop)
    });
}
