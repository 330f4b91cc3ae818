//! The demo's chapter on the applications in examples/.

use std::time::Instant;

use anyhow::Result;
use corten_e2e::story::{EXAMPLES, run_chapters};
use corten_testkit::Sandbox;

#[test]
fn the_examples_are_built_deployed_and_fetched() -> Result<()> {
    let Some((_, sandbox)) = Sandbox::tool("CORTEN_BASE_IMAGES").zip(Sandbox::new()) else { return Ok(()) };
    sandbox.start()?;
    run_chapters(Instant::now(), &sandbox, &[EXAMPLES])
}
