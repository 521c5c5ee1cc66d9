//! Tests that schemas and error messages list only the operations that a client can send. They must omit
//! *decisions*: operations that only a replica creates, such as the outcome of a reservation.

use chinwag::{AppliedUpdate, Service};
use chinwag_node::protocol::{ErasedOp, ServiceVTable};
use chinwag_node::wire::Schema;
use chinwag_service::dynamic::json::parse_data;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Hall;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Op {
    Reserved(Seat),
    Cancel(Seat),
    Light(Light),
    Move(Option<u8>),
    Fence,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Seat {
    row: u8,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Light {
    Tick(u64),
    On,
}

impl Service for Hall {
    type Op = Op;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: AppliedUpdate<'_, Op>) {}

    fn answer(&self, (): &()) {}

    fn is_decision(op: &Op) -> bool {
        matches!(op, Op::Reserved(_) | Op::Light(Light::Tick(_)) | Op::Move(None) | Op::Fence)
    }

    fn fence() -> Option<Op> {
        Some(Op::Fence)
    }
}

#[test]
fn description_omits_decisions() {
    let lines = Schema::request_lines(ServiceVTable::for_service::<Hall>(), "operation");

    let expected = [
        "operation: enum Cancel, Light, Move, Fence",
        "operation.Cancel: struct row",
        "operation.Cancel.row: u8",
        "operation.Light: enum On",
        "operation.Light.On: unit",
        "operation.Move: option",
        "operation.Move.Some: u8",
        "operation.Fence: unit",
    ];
    assert_eq!(lines, expected);
}

#[test]
fn error_for_an_unknown_variant_omits_decisions() {
    let parse = |json: &str| -> Result<ErasedOp, _> {
        parse_data(ServiceVTable::for_service::<Hall>(), json.as_bytes())
    };

    let errors = [r#""Off""#, r#"{"Light":"Off"}"#].map(|json| parse(json).unwrap_err());

    assert!(
        errors[0].ends_with("expected one of `Cancel`, `Light`, `Move`, `Fence`"),
        "{errors:?}"
    );
    assert!(errors[1].ends_with("expected one of `On`"), "{errors:?}");
}
