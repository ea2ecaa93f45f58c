//! `quorate verify` with the faults that need libfaketime.

use std::collections::BTreeSet;

use crate::support::verify::run;

/// What libfaketime shares between processes.
fn shared_by_faketime() -> BTreeSet<std::ffi::OsString> {
    let names = std::fs::read_dir("/dev/shm").unwrap();
    let names = names.map(|entry| entry.unwrap().file_name());
    names
        .filter(|name| name.to_string_lossy().contains("faketime"))
        .collect()
}

/// A wall clock that is a day off affects only its node's log, and no expiry (P12). Slow links and dropped
/// connections have no greater effect. Needs libfaketime.
#[test]
#[ignore = "make test-full, busy"]
fn p12_p1_p2_p3_p4_p6_p7_hold_while_clocks_jump_and_links_are_slow_or_lossy() {
    let dir = tempfile::tempdir().unwrap();
    let before = shared_by_faketime();
    let said = run(
        "--nemesis clock,slow,lossy --seconds 40 --settle 5 --seed 74",
        dir.path(),
    );
    for fault in ["clock", "slow", "lossy"] {
        let bit = said["counts"]["faults"][fault].as_u64();
        assert!(bit > Some(0), "{fault}: {said}");
    }
    assert_eq!(shared_by_faketime(), before, "nothing is left of it");
}
