"""The skips that a run may have. conftest.py turns any other skip into a failure."""

# By the start of their reason, the tests that run only when a variable asks for them. No promise may rest on these alone.
ON_REQUEST = {
    "takes minutes: ": [
        "deploy/test_monitoring_faults.py",
        "faults/backup/test_backup_rate.py",
        "faults/storage/test_heal.py::TestThreeLossesInTurn",
        "faults/storage/test_loss.py::TestAvoidedDisks::test_a_slow_disk_is_ejected",
        "faults/site/test_replication_faults.py::TestReplicationFaults::test_a_plain_target_gets_each_version_once",
        "faults/site/test_replication_faults.py::TestReplicationFaults::test_no_number_of_objects_that_can_not_be_read",
    ],
    "needs an earlier version": [
        "deploy/test_installing.py::TestOlderVersion",
        "faults/security/test_kms.py::TestKms::test_an_earlier_version",
        "faults/security/test_kms.py::TestSecrets::test_an_upgraded_cluster",
        "faults/storage/test_narrow.py::TestNarrowStripes::test_none_is_written_while",
        "faults/security/test_profile_drives.py::test_a_plain_drive_is_refused_or_takes_no_data",
        "faults/storage/test_rebuilds.py::TestRebuilds::test_the_gateway_waits_for_nodes_of_an_earlier",
        "faults/site/test_site_upgrade.py",
        "faults/whole/test_upgrade.py",
        "s3/test_guards.py::TestGuards::test_an_upgraded_cluster",
    ],
    "PLINTH_TERRAFORM must name": ["s3/test_iam.py::TestTerraform", "s3/test_terraform.py"],
}
# The same for what `make` can't give a machine.
BY_MACHINE = {
    "neither terraform nor tofu is installed": ["s3/test_proxied.py::TestTerraformThroughNginx"],
    "trino-server: not installed": ["s3/test_catalog_engines.py::TestTrino", "s3/test_engines.py::TestTrino"],
    "no process may dump core here": ["faults/security/test_kms.py::TestMemory::test_an_aborted_gateway"],
    "the kernel has not loaded XFS": ["s3/test_setting_up.py::TestPrepare::test_a_blank_drive"],
    "the temporary folder is on no block device": [
        "console/test_look.py::test_a_worn_drive",
        "faults/storage/test_pools.py::TestSmallObjectsOnFlash::test_a_drive",
        "faults/storage/test_pools.py::TestAcceptingAServer::test_a_drive",
    ],
    "there is no address ::1": ["s3/test_ipv6.py"],
    # Under `make clients-ipv6`.
    "there is no address 127.0.0.1": ["s3/test_events.py::TestBrokers::test_a_mock_of_kafka"],
}
# The reason of every test that can't run against a server that `--endpoint` names.
OTHER_SERVER = "needs a cluster of the tests' own, not --endpoint"


def is_listed(test: str, reason: str, has_endpoint: bool) -> bool:
    """`test` is pytest's id of a test or a file."""
    listed = (ON_REQUEST | BY_MACHINE).items()
    is_known = any(reason.startswith(start) and test.startswith(tuple(tests)) for start, tests in listed)
    return is_known or (has_endpoint and reason == OTHER_SERVER)
