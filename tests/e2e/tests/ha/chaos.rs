//! Short runs of the consistency test.

mod smoke {
    use std::time::Duration;

    use corten_e2e::chaos::{Options, SERVERS, run_chaos};
    use corten_testkit::Lan;

    fn check(stale_reads: bool) {
        let Some(lan) = Lan::new(SERVERS) else { return };
        match run_chaos(&lan, Options { duration: Duration::ZERO, seed: 1, stale_reads }) {
            Ok(summary) => println!("{summary}"),
            Err(error) => panic!("{error:#}"),
        }
    }

    #[test]
    fn requests_are_linearizable_and_watches_complete_under_faults() {
        check(false);
    }

    #[test]
    fn the_checker_catches_reads_without_the_barrier() {
        check(true);
    }
}
