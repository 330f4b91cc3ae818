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

mod procedures {
    use corten_e2e::chaos::procedures::{Sequence, run_sequence};

    fn check(sequence: &Sequence) {
        match run_sequence(sequence) {
            Some(Ok(summary)) => println!("{summary}"),
            Some(Err(failure)) => panic!("{failure}"),
            None => {}
        }
    }

    #[test]
    fn a_short_seed_loses_no_write() {
        check(&Sequence::draw(1, 4));
    }

    #[test]
    fn a_copy_gets_neither_addresses_nor_workers() {
        check(&"worker,copy:0:0,wait:0:0:off,wait:0:1:off,trial:0:0,wait:0:0:kill".parse().unwrap());
    }

    #[test]
    fn files_that_share_blocks_are_moved_and_restored() {
        check(&"worker,clone:1:0,backup:0:0,recover:0:0,move:1:1".parse().unwrap());
    }

    #[test]
    fn a_rollback_keeps_the_newest_data() {
        let steps = "move:0:0,move:0:1,convert:1:0,undelete:0:0,rollback:0:0,preview:0:0,rollback:0:1";
        check(&format!("servers,{steps}").parse().unwrap());
    }

    #[test]
    fn a_backup_and_a_recovery_work_after_two_rollbacks() {
        let steps = "recreate:0:0,rollback:0:0,backup:0:0,restore-cluster:0:0,rollback:0:0,recover:0:1";
        check(&format!("servers,{steps}").parse().unwrap());
    }

    #[test]
    fn nodes_know_the_newest_data_without_the_replaced_store() {
        check(&"worker,move:0:1,snapshot:0:0,restore-node:0:0,convert:0:0,undelete:1:0,rebuild:0:0".parse().unwrap());
    }

    /// The worker reports after the server, whose data is newer than the snapshot's but not the newest.
    #[test]
    fn the_advice_for_a_held_volume_names_the_newest_of_three_generations() {
        let steps = "move:0:1,snapshot:0:0,move:0:0,rollback:0:0,recreate:0:0,move:0:1,rebuild:0:0";
        check(&format!("worker,{steps}").parse().unwrap());
    }
}
