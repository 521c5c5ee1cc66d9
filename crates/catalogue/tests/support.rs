//! Histories of a transcript, for any tester.

use chinwag_catalogue::consistency::{
    CausalConsistencyTester, Consistency, Level, ServiceOp, ServiceRet, ServiceSpec,
    sessions::{History, SessionEvent},
};
use chinwag_models::Transcript;
use chinwag_proto::{ClientId, RequestId, Serial};
use stateright::semantics::ConsistencyTester;

/// The exact verdict on a history of transcripts.
pub fn exact(history: &History<u8>, level: Level) -> bool {
    let verdict = verdict(history, level);
    assert_ne!(verdict, Consistency::Undecided);
    verdict == Consistency::Consistent
}

/// Returns the verdict, which may be undecided.
pub fn verdict(history: &History<u8>, level: Level) -> Consistency {
    let mut tester = CausalConsistencyTester::at(level, ServiceSpec::<Transcript>::default());
    record(history, &mut tester);
    tester.verdict()
}

/// Tells a tester of the events.
pub fn record<Tester>(history: &History<u8>, tester: &mut Tester)
where
    Tester: ConsistencyTester<usize, ServiceSpec<Transcript>>,
{
    for (client, events) in history.iter().enumerate() {
        for event in events {
            let (op, ret) = match event {
                SessionEvent::Update(op) => (ServiceOp::Update(id(*op), *op), ServiceRet::Accepted),
                SessionEvent::Query(answer) => {
                    (ServiceOp::Query(()), ServiceRet::Answer(answer.clone()))
                }
                SessionEvent::Send(_) | SessionEvent::Receive(_) => {
                    unreachable!("the exact tester knows no messages")
                }
            };
            tester.on_invret(client, op, ret).expect("one after the other");
        }
    }
}

/// The name of an update.
pub fn id(number: u8) -> RequestId {
    let serial = Serial { incarnation: 0, number: u64::from(number) };
    RequestId { client: ClientId(0), serial }
}
