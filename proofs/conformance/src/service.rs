//! The first arguments of the proved handlers: the service, whose functions call the real one, and the
//! settings of a replica.

use crate::{
    coq::{Id, Ts},
    translate::Translator,
    value::{CoqValue, Tag, Value},
};
use chinwag_proto::{
    membership::GAP_NUMBERS,
    node::{DurableState, ReplicaNode},
    service::{AppliedUpdate, Hashable, Order},
};
use std::rc::Rc;

/// Returns Coq's `Params`.
pub(crate) fn params<S: Hashable>(translator: &Rc<Translator<S>>) -> Value {
    let call = |method: fn(&mut S, AppliedUpdate<'_, S::Op>)| {
        let this = Rc::clone(translator);
        Value::native(move |[id, op, prev, ts, value]| {
            let id = this.ids.request_id(Id::decode(id)?)?;
            let (op, time_ms) = this.ops.item(u64::decode(op)?)?;
            let prev = this.entries.timestamp(&Ts::decode(prev)?);
            let ts = this.entries.timestamp(&Ts::decode(ts)?);
            let mut value = this.values.item(u64::decode(value)?)?;

            method(&mut value, AppliedUpdate { op: &op, id, prev: &prev, ts: &ts, time_ms });
            Ok(this.values.number(&value).encode())
        })
    };

    let members_max = translator.entries.members_max().encode();
    let log_max = (GAP_NUMBERS - 1).encode();
    let initial_value = translator.values.number(&S::default()).encode();
    let fields = [members_max, log_max, call(S::apply), call(S::merge_duplicate), initial_value];
    Value::construct(const { Tag::named("Build_Params") }, fields)
}

/// Returns Coq's `Forcing`. The leader's own updates have the time 0.
pub(crate) fn forcing<S: Hashable>(translator: &Rc<Translator<S>>) -> Value {
    let this = Rc::clone(translator);
    let is_forced = Value::native(move |[op]| {
        let (op, _) = this.ops.item(u64::decode(op)?)?;
        Ok((S::order(&op) == Order::Forced).encode())
    });

    let this = Rc::clone(translator);
    let decide = Value::native(move |[value, earlier, op]| {
        let value = this.values.item(u64::decode(value)?)?;
        let earlier =
            Vec::decode(earlier)?.into_iter().map(|op| this.ops.item(op).map(|(op, _)| op));
        let (op, time_ms) = this.ops.item(u64::decode(op)?)?;
        let decided = value.decide(&earlier.collect::<Result<Vec<_>, _>>()?, &op);
        Ok(this.ops.number(&(decided, time_ms)).encode())
    });

    let this = Rc::clone(translator);
    let tick = Value::native(move |[value, timeouts]| {
        let value = this.values.item(u64::decode(value)?)?;
        let op = value.tick(&this.timeouts.item(u64::decode(timeouts)?)?);
        Ok(op.map(|op| this.ops.number(&(op, 0))).encode())
    });

    let fence = S::fence().map(|op| translator.ops.number(&(op, 0))).encode();
    Value::construct(const { Tag::named("Build_Forcing") }, [is_forced, decide, tick, fence])
}

/// Returns Coq's `settings`, for a replica that discards either all it can in a step, or nothing.
pub(crate) fn settings<S: Hashable>(node: &ReplicaNode, replica: &DurableState<S>) -> Value {
    let partners: Vec<u64> = node.partners.iter().map(|peer| peer.0.into()).collect();
    let batch = if node.settings(replica).ack_replicas() > 1 { 1 } else { node.batch };
    let limit = |limit: usize| (limit as u64).encode();
    let discards = node.limits.discard_records > 0;

    let fields = [
        partners.encode(),
        u64::from(batch).encode(),
        node.pulls.encode(),
        node.relays.encode(),
        limit(node.limits.pending_updates),
        limit(node.limits.waiting_queries),
        limit(node.limits.ordered_batch),
        Value::native(move |[old, wanted]| Ok(if discards { wanted } else { old }.clone())),
    ];
    Value::construct(const { Tag::named("Mksettings") }, fields)
}
