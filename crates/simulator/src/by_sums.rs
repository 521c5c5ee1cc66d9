//! Judges runs of thousands of updates by incremental sums, whose cost depends only on the changes.

use crate::{
    driver::Driver,
    judge::{HostStep, Judge, Moment, ReadBack},
    ledger::{Entry, Ledger, SHOWN, Tags, entry, fingerprint},
    node::Common,
    plan::{Plan, Task},
    random::Random,
};
use chinwag::{
    Order, ReplicaId, Service, Timestamp,
    protocol::{ManagerState, Message, Sender},
    storage::Durability,
};
use chinwag_history::{Outcome, Question, Recorder, Verdict, judge};
use chinwag_models::properties::needless_identifiers;
use std::{collections::VecDeque, rc::Rc};

mod caller;
pub use caller::BySumsCaller;
use caller::{Causes, Happening};

#[derive(Clone)]
struct Known {
    ran: Tags,
    /// The number of applied updates that were already checked.
    looked_at: usize,
    replica_ts: Timestamp,
    value_ts: Timestamp,
    discarded: Timestamp,
    table: Vec<Timestamp>,
    told: Timestamp,
    /// The final state: the visible value, the remaining log, the blocked requests, and the acknowledged
    /// identifiers that remain in the deduplication table.
    shown: String,
    left: usize,
}

/// Judges a run by sums.
pub struct BySums {
    plan: Plan,
    common: Common,
    causes: Causes,
    known: Vec<Known>,
    broken: Option<&'static str>,
    looks: u64,
}

impl Judge for BySums {
    type Service = Ledger;
    type Caller = BySumsCaller;

    fn new(plan: &Plan, common: &Common) -> Self {
        let zero = common.membership.zero();
        let known = |_| Known {
            ran: Tags::default(),
            looked_at: 0,
            replica_ts: zero.clone(),
            value_ts: zero.clone(),
            discarded: zero.clone(),
            table: common.membership.members().map(|_| zero.clone()).collect(),
            told: zero.clone(),
            shown: String::new(),
            left: 0,
        };
        Self {
            plan: plan.clone(),
            common: *common,
            causes: Causes::default(),
            known: common.membership.members().map(known).collect(),
            broken: None,
            looks: 0,
        }
    }

    fn boast(&self) -> Entry {
        entry(self.plan.serves, 0)
    }

    fn caller(&self, client: u16, driver: Driver<Ledger>) -> BySumsCaller {
        let Plan { errands, serves, .. } = &self.plan;
        let updates = errands.iter().filter(|e| matches!(e.what, Task::Update | Task::Independent));
        let tags = (0..).zip(updates).filter(|(_, e)| e.client == client).map(|(tag, _)| tag);
        BySumsCaller {
            state: driver.state().clone(),
            driver,
            serves: *serves,
            tags: tags.collect(),
            causes: Rc::clone(&self.causes),
            own: Tags::default(),
            stamped: Tags::default(),
            seen: Tags::default(),
            must: VecDeque::new(),
            history: Vec::new(),
            broken: None,
            abandoned: Vec::new(),
        }
    }

    fn note(&mut self, step: HostStep<'_, Ledger>) {
        if step.stopped {
            return;
        }
        let me = step.me.index();
        let replica = &step.state.replica;
        let grows = replica.replica_ts().covers(&self.known[me].replica_ts)
            && replica.value_ts().covers(&self.known[me].value_ts)
            && step
                .state
                .known_by_peer
                .iter()
                .zip(&self.known[me].table)
                .all(|(is, was)| is.covers(was));
        self.must(grows, "timestamps never decrease");
        if step.synced {
            self.known[me].told = replica.replica_ts().clone();
        }
        self.judge_sends(&step);
        self.take(step.me, step.state);
        self.judge_pairs(me);
        self.looks += 1;
    }

    fn read_back(&mut self, me: ReplicaId, state: &ManagerState<Ledger>) -> ReadBack {
        let known = &mut self.known[me.index()];
        let sound = state.replica.replica_ts().covers(&known.told);
        known.ran = Tags::default();
        known.looked_at = 0;
        known.told = state.replica.replica_ts().clone();
        self.take(me, state);
        if sound { ReadBack::Sound } else { ReadBack::Less }
    }

    fn broken(
        &mut self,
        callers: &[BySumsCaller],
        vanished: &[bool],
        _judged: &[bool],
        moment: Moment,
    ) -> Option<String> {
        let broken = self.broken.or(callers.iter().find_map(|caller| caller.broken));
        if broken.is_some() || moment == Moment::Any {
            return broken.map(str::to_owned);
        }
        let mut asked = Tags::default();
        for (caller, gone) in callers.iter().zip(vanished) {
            let ran = |own: &Tags| self.known.iter().map(|k| k.ran.meet(own)).collect::<Vec<_>>();
            let mut abandoned = Tags::default();
            for tag in &caller.abandoned {
                abandoned.add(*tag);
            }
            for ran in ran(&abandoned).iter() {
                asked.merge(ran);
            }
            if *gone {
                for ran in ran(&caller.own).iter() {
                    asked.merge(ran);
                }
            } else {
                asked.merge(&caller.own)
            }
        }
        let first = &self.known[0];
        let all = |holds: &dyn Fn(&Known) -> bool| self.known.iter().all(holds);
        let unfinished = [
            (all(&|k| asked.within(&k.ran)), "every update is eventually applied everywhere"),
            (all(&|k| k.value_ts == first.value_ts), "idle replicas are equal"),
            (all(&|k| k.shown == first.shown), "replicas with equal updates give equal answers"),
            (all(&|k| k.left == 0), "the logs and the deduplication table end up empty"),
        ];
        // A replica that cannot hear a peer keeps its log for it. The answer is compared only if the replica
        // is idle.
        let judged = if moment == Moment::Spread { 2 } else { unfinished.len() };
        let broken = unfinished[..judged].iter().find(|(holds, _)| !holds);
        broken.map(|(_, what)| (*what).to_owned()).or_else(|| self.history(callers))
    }

    fn looks(&self) -> u64 {
        self.looks
    }
}

impl BySums {
    fn must(&mut self, holds: bool, what: &'static str) {
        if !holds {
            self.broken.get_or_insert(what);
        }
    }

    /// Reads the state of a replica, and checks the updates that it has applied since the last call.
    fn take(&mut self, me: ReplicaId, state: &ManagerState<Ledger>) {
        let replica = &state.replica;
        let causes = Rc::clone(&self.causes);
        let known = &mut self.known[me.index()];
        let mut once = true;
        let mut causal = true;
        for tag in &replica.value().ran[known.looked_at..] {
            causal &= causes.borrow().get(tag).is_some_and(|past| past.within(&known.ran));
            once &= known.ran.add(*tag);
        }
        known.looked_at = replica.value().ran.len();
        known.replica_ts = replica.replica_ts().clone();
        known.value_ts = replica.value_ts().clone();
        known.discarded = replica.discarded().clone();
        known.table = state.known_by_peer.clone();
        known.left = replica.log().len() + replica.pending_count();
        if known.left == 0 {
            known.left = needless_identifiers(replica);
            known.shown = format!("{:x}", fingerprint(&replica.value().value.value.show()));
        }
        let within = known.replica_ts.covers(&known.value_ts);
        if let Some(property) = replica.value().value.value.violated() {
            self.must(false, property);
        }
        self.must(once, "an update is applied at most once");
        self.must(causal, "updates are applied after everything their clients had seen");
        self.must(within, "the value contains only received updates");
    }

    fn judge_sends(&mut self, step: &HostStep<'_, Ledger>) {
        let durable = self.known[step.me.index()].told.clone();
        let fsync = self.common.durability == Durability::Fsync;
        let holds = step.notes.sent.iter().all(|(_, message)| match message {
            Message::Gossip(gossip) => durable.covers(&gossip.ts),
            Message::UpdateReply { ts, .. } if fsync && step.me.index() < ts.len() => {
                ts.get(step.me) <= durable.get(step.me)
            }
            _ => true,
        });
        self.must(holds, "nothing is sent before it is durable");
        let answers = step.notes.received.iter().all(|(sender, message)| match (sender, message) {
            (Sender::FrontEnd(_), Message::Update(update)) if self.common.ack_replicas == 1 => {
                let finished = step.state.replica.known(update.id).finished;
                // An ordered update needs the votes of a majority.
                finished
                    || Ledger::order(&update.op) != Order::Causal
                    || step.notes.sent.iter().any(|(_, m)| match m {
                        Message::UpdateReply { id, .. } | Message::Refused { id, .. } => {
                            *id == update.id
                        }
                        _ => false,
                    })
            }
            _ => true,
        });
        self.must(answers, "an isolated replica still serves clients");
    }

    fn judge_pairs(&mut self, me: usize) {
        let membership = self.common.membership;
        let mine = &self.known[me];
        let mut true_of = true;
        let mut everywhere = true;
        for (j, theirs) in self.known.iter().enumerate().filter(|(j, _)| *j != me) {
            true_of &= theirs.replica_ts.covers(&mine.table[j]);
            let matters = [me, j].iter().any(|i| membership.is_writable(ReplicaId(*i as u16)));
            everywhere &= !matters || theirs.replica_ts.covers(&mine.discarded);
        }
        self.must(true_of, "a replica never overestimates the data of a peer");
        self.must(everywhere, "a log record is discarded only after every replica has it");
    }

    /// Judges the observations of clients without timestamps. Where updates are independent, their session
    /// promises no order.
    fn history(&self, callers: &[BySumsCaller]) -> Option<String> {
        if self.plan.errands.iter().any(|e| e.what == Task::Independent) {
            return None;
        }
        let updates = self.plan.updates() as u64;
        let mut dice = Random::of(&[self.plan.seed, 0x415]);
        let mut recorder = Recorder::new();
        for (client, caller) in callers.iter().enumerate() {
            let session = client.to_string();
            for happening in &caller.history {
                let key = |tag: u32| format!("u{tag}");
                if matches!(happening, Happening::Read(None)) {
                    continue;
                }
                let transaction = recorder.begin(&session, Outcome::Committed, 0);
                match happening {
                    Happening::Wrote(tag) => drop(transaction.write(&key(*tag), "1")),
                    Happening::Read(Some(answer)) if updates > 0 => {
                        (0..SHOWN).fold(transaction, |transaction, _| {
                            let tag = dice.below(updates) as u32;
                            transaction.read(&key(tag), answer.has(tag).then_some("1"))
                        });
                    }
                    Happening::Read(_) => {}
                }
            }
        }
        for tag in callers.iter().flat_map(|caller| &caller.abandoned) {
            let transaction = recorder.begin(&format!("abandoned {tag}"), Outcome::Committed, 0);
            let _ = transaction.write(&format!("u{tag}"), "1");
        }
        let history = match recorder.finish() {
            Ok(history) => history,
            Err(mistake) => return Some(format!("a history can be judged: {mistake}")),
        };
        let judged = judge(&history, &[Question::Causal, Question::ReadYourWrites]);
        let violated = judged.answers.iter().find(|(_, v)| matches!(v, Verdict::Violated(_)));
        violated.map(|(question, _)| format!("the client history satisfies {}", question.name()))
    }
}
