//! The recovery procedures of the manual, as written, on a cluster with data.

mod procedures;
mod upgrade;

use corten_e2e::application::Application;

mod smoke {
    use super::*;

    #[test]
    fn no_row_is_lost_by_a_rollback_a_damaged_member_or_a_recovery() {
        Application::check(0, |application| {
            procedures::roll_back(application)?;
            procedures::replace_a_damaged_store(application)?;
            procedures::recover_from_the_loss_of_a_majority(application)
        });
    }
}

#[test]
fn one_cluster_goes_through_every_procedure() {
    Application::check(2, |application| {
        procedures::remove_and_add_a_server(application)?;
        procedures::replace_a_damaged_store(application)?;
        procedures::recover_from_the_loss_of_a_majority(application)?;
        procedures::roll_back(application)?;
        procedures::repair_the_last_store(application)?;
        procedures::change_all_addresses(application)?;
        procedures::restore_on_a_new_machine(application, 3)?;
        procedures::replace_a_lost_machine(application, 4)
    });
}
