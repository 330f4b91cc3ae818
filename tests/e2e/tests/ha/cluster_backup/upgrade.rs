//! A backup of an earlier release.

use corten_e2e::releases;

#[test]
fn a_backup_of_the_previous_release_restores() {
    let Some(released) = releases::binary(releases::THIRD) else { return };
    super::application::restore_on_one_machine(Some(&released));
}
