//! Commands that deliberately consume CPU, memory, processes and log space.

use std::io::Write;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::error::Result;

/// Keeps one core busy.
pub(crate) fn cpu(seconds: u64) -> Result<u8> {
    let start = Instant::now();
    let mut number = 1_u64;
    while start.elapsed() < Duration::from_secs(seconds) {
        for _ in 0..1_000_000 {
            number = std::hint::black_box(number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        }
    }
    println!("{number}");
    Ok(0)
}

/// Allocates memory, touches every page and holds it.
pub(crate) fn memory(mib: usize) -> Result<u8> {
    let mut blocks: Vec<Vec<u8>> = Vec::new();
    for taken in 1..=mib {
        blocks.push(vec![1; 1 << 20]);
        if taken % 16 == 0 || taken == mib {
            println!("{taken} MiB taken");
        }
    }
    std::hint::black_box(&blocks);
    loop {
        std::thread::park();
    }
}

/// Starts up to `limit` sleeping processes, stopping when the kernel refuses. They outlive this process.
pub(crate) fn processes(limit: usize) -> Result<u8> {
    let started = (0..limit).take_while(|_| Command::new("/proc/self/exe").arg("sleep").spawn().is_ok()).count();
    println!("{started} started");
    Ok(0)
}

/// Prints numbered lines as fast as the reader accepts them.
pub(crate) fn log(count: u64, bytes: usize) -> Result<u8> {
    // The capacity of a pipe.
    let mut out = std::io::BufWriter::with_capacity(64 << 10, std::io::stdout().lock());
    let mut line = vec![b'0'; bytes];
    line.push(b'\n');
    for number in 0..count {
        let digits = number.to_string();
        match bytes.checked_sub(digits.len()) {
            Some(start) => {
                line[start..bytes].copy_from_slice(digits.as_bytes());
                out.write_all(&line)?;
            }
            None => writeln!(out, "{digits}")?,
        }
    }
    out.flush()?;
    Ok(0)
}
