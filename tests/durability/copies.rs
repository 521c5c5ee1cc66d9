//! Copies of a data directory that run one after the other.

use super::{Cluster, GRACE};

/// The original and its copy both assign number 2 to an update. The peers know the update of the copy. The
/// original starts after the copy has stopped.
#[test]
fn original_does_not_serve_after_its_copy_has() {
    let mut cluster = Cluster::new(GRACE);
    cluster.rounds(4);
    assert!(cluster.update(0));
    cluster.rounds(4);
    let copy = cluster.storage(0);
    cluster.cut[0] = true;
    assert!(cluster.update(0), "and nobody hears of it");
    let original = cluster.storage(0);
    cluster.cut = [false, false, true];
    cluster.restart(0, copy);
    cluster.rounds(6);
    assert!(cluster.update(0));
    cluster.rounds(4);

    cluster.restart(0, original);
    cluster.rounds(2);

    assert!(cluster.has_stopped(0));
}
