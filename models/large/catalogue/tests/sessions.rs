//! Tests the checker of session guarantees on handwritten histories. `u(1)` is an update, and `q([1, 2])` is
//! a query whose answer reflects the updates 1 and 2 in this order.

use chinwag_model_catalogue::consistency::sessions::{self, History, SessionEvent};

fn u(update: u8) -> SessionEvent<u8> {
    SessionEvent::Update(update)
}

fn q<const N: usize>(answer: [u8; N]) -> SessionEvent<u8> {
    SessionEvent::Query(answer.to_vec())
}

/// Returns the session guarantees that a history violates. Asserts that it is causal exactly if there are
/// none.
fn broken(history: History<u8>) -> Vec<&'static str> {
    let four = [
        sessions::read_your_writes,
        sessions::monotonic_reads,
        sessions::monotonic_writes,
        sessions::writes_follow_reads,
    ];
    let broken = four.iter().filter_map(|guarantee| guarantee(&history).err());
    let broken: Vec<_> = broken.map(|violation| violation.guarantee).collect();

    assert_eq!(sessions::causal(&history).is_ok(), broken.is_empty());
    assert_eq!(sessions::all(&history).is_ok(), broken.is_empty());
    broken
}

#[test]
fn each_session_guarantee_can_be_broken_alone() {
    let nothing: Vec<&str> = vec![];
    assert_eq!(broken(vec![vec![u(1), q([])]]), ["read your writes"]);
    assert_eq!(broken(vec![vec![u(1), q([1])]]), nothing);

    assert_eq!(broken(vec![vec![u(1)], vec![q([1]), q([])]]), ["monotonic reads"]);
    assert_eq!(broken(vec![vec![u(1)], vec![q([]), q([1])]]), nothing);

    assert_eq!(broken(vec![vec![u(1), u(2)], vec![q([2])]]), ["monotonic writes"]);
    assert_eq!(broken(vec![vec![u(1), u(2)], vec![q([2, 1])]]), ["monotonic writes"]);
    assert_eq!(broken(vec![vec![u(1), u(2)], vec![q([1]), q([1, 2])]]), nothing);

    let reply = || vec![q([1]), u(2)];
    assert_eq!(broken(vec![vec![u(1)], reply(), vec![q([2])]]), ["writes follow reads"]);
    assert_eq!(broken(vec![vec![u(1)], reply(), vec![q([2, 1])]]), ["writes follow reads"]);
    assert_eq!(broken(vec![vec![u(1)], reply(), vec![q([1]), q([1, 2])]]), nothing);
}

#[test]
fn violation_has_a_location_and_a_reason() {
    let violation = sessions::all(&vec![vec![u(1)], vec![q([1]), q([])]]).unwrap_err();
    assert_eq!(
        violation.to_string(),
        "monotonic reads is broken: event 1 of client 1 does not reflect 1, which the client had been shown"
    );
}

#[test]
fn concurrent_updates_may_be_shown_in_different_orders() {
    let history = vec![vec![u(1)], vec![u(2)], vec![q([1, 2])], vec![q([2, 1])]];

    assert_eq!(sessions::all(&history), Ok(()));
}

#[test]
fn messages_between_clients_carry_causality() {
    let told = |answer: SessionEvent<u8>| {
        vec![vec![u(1), SessionEvent::Send(0)], vec![SessionEvent::Receive(0), answer]]
    };

    assert_eq!(sessions::all(&told(q([1]))), Ok(()));
    let violation = sessions::all(&told(q([]))).unwrap_err();
    assert_eq!((violation.guarantee, violation.client), ("causal consistency", 1));
}

#[test]
fn a_message_orders_the_updates_around_it() {
    let history = |answer: SessionEvent<u8>| {
        let sender = vec![u(1), SessionEvent::Send(0)];
        vec![sender, vec![SessionEvent::Receive(0), u(2)], vec![answer]]
    };

    assert_eq!(sessions::all(&history(q([1, 2]))), Ok(()));
    assert_eq!(sessions::all(&history(q([]))), Ok(()));
    assert!(sessions::all(&history(q([2]))).is_err());
    assert!(sessions::all(&history(q([2, 1]))).is_err());
}

#[test]
fn impossible_history_is_rejected() {
    let guarantee = |history| sessions::all(&history).map_err(|violation| violation.guarantee);

    assert_eq!(guarantee(vec![vec![q([7])]]), Err("integrity"), "out of thin air");
    assert_eq!(guarantee(vec![vec![u(1)], vec![q([1, 1])]]), Err("at most once"));
    assert_eq!(guarantee(vec![vec![q([1]), u(1)]]), Err("causality"), "its own future");
    let each_reads_the_other = vec![vec![q([2]), u(1)], vec![q([1]), u(2)]];
    assert!(sessions::causal(&each_reads_the_other).is_err());
}
