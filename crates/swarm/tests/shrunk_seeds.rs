//! The runs that have found faults. They must pass now. Faults that are easy to set up have direct tests instead.

use std::process::Command;

fn passes(run: &str) {
    let output = Command::new(env!("CARGO_BIN_EXE_plinth-swarm")).arg("run").args(run.split(' ')).output();
    let output = output.expect("the program starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn a_snapshot_that_the_recovery_of_a_set_has_lost_can_be_deleted() {
    passes("5100");
}

#[test]
fn a_drain_keeps_deleted_data_until_it_is_backed_up() {
    passes("5221 --without=1,2,3,4,10,11,12,13,14,15,16,17,18,19,20,21,22,23,24");
}

#[test]
fn an_agent_that_loses_shards_during_its_first_backup_reports_no_lost_stripe() {
    passes("7003 --off=versions,erasures,drains,restores --without=0,1,2,3,4,8,13,14,17,27,28,30 --no-weather");
}

#[test]
fn a_shred_ends_whose_last_gate_only_a_further_set_remembers() {
    passes("95 --without=2,6,7,10,20,21,25,26,27,28,31");
}

#[test]
fn writes_go_on_and_losses_are_named_after_a_recovery_that_has_missed_new_placement_groups() {
    passes("166 --without=0,1,3,7,10,11,14,15,16,17,18,19,20,21,22,23,24,25,26,27,28,29,30,32");
}

#[test]
fn an_old_copy_stays_although_its_version_has_moved_to_another_row() {
    passes(
        "10031 --off=quotas,restores --without=1,2,3,4,5,7,8,9,10,15,17,18,20,22,23,24,26,27,28,29,30,31,32,34,35,36,37,39,40",
    );
}

#[test]
fn a_learner_that_is_ahead_of_a_recovered_voter_does_not_stop() {
    passes("5100 --without=2,3,5,6,7,8,10,12,13,14,16,18,19,20,21,22,23,26,27,28,29 --no-clients --no-weather");
}

#[test]
fn a_stripe_that_is_copied_back_from_a_returned_disk_no_longer_counts_as_lost() {
    passes("3");
}

#[test]
fn a_re_encryption_that_takes_several_backups_keeps_its_progress() {
    passes("12");
}

#[test]
fn a_lost_pack_that_no_object_names_is_no_lost_data() {
    passes("20070");
}

#[test]
fn the_restore_of_lost_objects_gets_no_agent_dropped() {
    passes("21001");
}

#[test]
fn a_bucket_thaws_although_a_recovery_has_missed_the_end_of_its_shred() {
    passes("21004");
}

#[test]
fn a_restore_that_keeps_new_objects_does_not_hide_an_undeleted_one() {
    passes("21048");
}

#[test]
fn a_destroyed_pack_whose_row_a_recovery_has_brought_back_does_not_block_its_check() {
    passes("22074");
}

#[test]
fn a_census_removes_the_rest_of_a_pack_whose_table_was_never_written_in_full() {
    passes("24018");
}

#[test]
fn rows_under_a_destroyed_kek_keep_no_later_version_from_being_destroyed() {
    passes("24019");
}

#[test]
fn a_stop_check_promises_no_reads_while_a_recovery_is_being_checked() {
    passes("24139");
}

#[test]
fn a_shard_whose_split_a_recovery_has_missed_is_entered_on_the_set_that_has_it() {
    passes("34037");
}

#[test]
fn the_old_rows_of_a_shard_that_has_missed_a_split_hold_back_no_garbage_of_the_other_half() {
    passes("34035");
}

#[test]
fn an_erasure_claims_nothing_of_a_clone_that_was_deleted_before_it() {
    passes("34146");
}

#[test]
fn a_shared_file_does_not_expire_before_a_new_pair_knows_that_it_was_sent() {
    passes("2000000057");
}

#[test]
fn a_version_that_an_accepted_erasure_has_deleted_is_not_received_again() {
    passes("2000000070");
}

#[test]
fn the_delete_markers_of_a_new_pairs_resync_wait_for_its_commits() {
    passes("2000001031");
}

#[test]
fn an_object_that_is_sent_after_its_marker_has_expired_is_hidden_again() {
    passes("2000004025");
}

#[test]
fn an_accepted_erasure_lists_the_version_that_it_spares() {
    passes("2100000044");
}

#[test]
fn a_purge_does_not_overtake_the_catalog() {
    passes("2100000015");
}

#[test]
fn a_new_pair_compares_the_keys_that_an_earlier_one_had_queued() {
    passes("2100040035");
}

#[test]
fn a_purge_waits_for_a_catalog_that_has_failed() {
    passes("2100200134");
}

#[test]
fn a_standby_is_not_complete_while_an_old_delete_marker_is_on_its_way_after_a_failback() {
    passes("2100200027");
}

#[test]
fn a_commit_that_lacks_an_undeleted_file_arrives_only_after_its_gap_is_listed() {
    passes("2100600233");
}

#[test]
fn an_overwrite_loses_with_its_table_although_the_active_site_has_deleted_the_file() {
    passes("2100700262");
}
