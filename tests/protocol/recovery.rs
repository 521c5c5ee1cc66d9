//! Random runs in which the survivors recover from the loss of a majority, at any moment of the vote.
//!
//! The lost members continue among themselves, and can return before the recovery has ended.

use chinwag_proto::{
    Change, ClientId, Destination, Effects, Group, GroupAction, GroupCommand, Input, ManagerState,
    Membership, Message, RecordKey, Replica, ReplicaId, ReplicaManager, RequestId, Rules, Sender,
    Sequencing, Serial, Timer, Timestamp, Update, rules::STANDARD,
};
use chinwag_services::{BankAccount, BankOp};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use std::{collections::BTreeMap, sync::Arc};

const MEMBERS: Membership = Membership::of(5);
const SURVIVORS: [ReplicaId; 2] = [ReplicaId(0), ReplicaId(1)];
const SEEDS: u64 = 300;

struct Run {
    random: Xoshiro256PlusPlus,
    replicas: Vec<(ReplicaManager, ManagerState<BankAccount>)>,
    network: Vec<(ReplicaId, ReplicaId, Message<BankAccount>)>,
    is_split: bool,
    /// The update that the first log has taken at each position, and the first group of each epoch.
    positions: BTreeMap<RecordKey, RequestId>,
    groups: BTreeMap<u64, Arc<Group>>,
    /// The acknowledged updates.
    replies: Vec<(RequestId, Timestamp)>,
    clients: u64,
}

impl Run {
    fn new(seed: u64, rules: &'static Rules) -> Self {
        let start = |id| {
            let node = ReplicaManager::new(id, MEMBERS).with_rules(rules);
            let state = node.start(Replica::empty(5), &mut Effects::default());
            (node, state)
        };
        Self {
            random: Xoshiro256PlusPlus::seed_from_u64(seed),
            replicas: MEMBERS.members().map(start).collect(),
            network: Vec::new(),
            is_split: false,
            positions: BTreeMap::new(),
            groups: BTreeMap::new(),
            replies: Vec::new(),
            clients: 0,
        }
    }

    fn handle(&mut self, id: ReplicaId, input: Input<BankAccount>) -> Result<(), String> {
        let (node, state) = &mut self.replicas[id.index()];
        let mut fx = Effects::default();
        node.handle(state, input, &mut fx);
        for change in &fx.journal {
            if let Change::Enter { group, .. } = change
                && self.groups.entry(group.epoch).or_insert(Arc::clone(group)) != group
            {
                return Err(format!("epoch {} has two groups", group.epoch));
            }
            let Change::Log { records, .. } = change else { continue };
            for record in records {
                if *self.positions.entry(record.key()).or_insert(record.update.id)
                    != record.update.id
                {
                    return Err(format!("{:?} has two updates", record.key()));
                }
            }
        }
        for (to, message) in fx.sends {
            match (to, message) {
                (Destination::Replica(to), message) => self.network.push((id, to, message)),
                (_, Message::UpdateReply { id, ts, .. }) => self.replies.push((id, ts)),
                _ => {}
            }
        }
        Ok(())
    }

    fn deliver(&mut self, place: usize) -> Result<(), String> {
        let (from, to, message) = self.network.remove(place);
        if self.is_split && SURVIVORS.contains(&from) != SURVIVORS.contains(&to) {
            return Ok(());
        }
        self.handle(to, Input::Message(Sender::Replica(from), message))
    }

    fn submit(&mut self, at: ReplicaId, action: GroupAction) -> Result<(), String> {
        let changes = self.replicas[at.index()].1.replica.group().map_or(0, |group| group.changes);
        let command = Message::Sequencing(Sequencing::Command(GroupCommand { changes, action }));
        self.handle(at, Input::Message(Sender::Replica(at), command))
    }

    fn has_recovered(&self, id: ReplicaId) -> bool {
        self.replicas[id.index()].1.replica.group().is_some_and(|group| group.floor > 0)
    }

    fn recover(&mut self, keeper: ReplicaId) -> Result<(), String> {
        if self.has_recovered(keeper) {
            return Ok(());
        }
        // Two operators have different clocks.
        let floor = (1 << 50) + u64::from(keeper.0);
        self.submit(keeper, GroupAction::Recover { survivors: SURVIVORS.into(), floor })
    }

    fn step(&mut self, may_recover: bool) -> Result<(), String> {
        let [id, other] = [(); 2].map(|()| ReplicaId(self.random.random_range(0..5)));
        match self.random.random_range(0..100) {
            0..6 => {
                self.clients += 1;
                let serial = Serial::default();
                let request = RequestId { client: ClientId(self.clients), serial };
                let op =
                    if self.random.random() { BankOp::Deposit(5) } else { BankOp::Withdraw(1) };
                let update = Update {
                    id: request,
                    period: 0,
                    acknowledged: serial,
                    prev: MEMBERS.zero(),
                    op,
                    time_ms: 0,
                };
                self.handle(
                    id,
                    Input::Message(Sender::FrontEnd(request.client), Message::Update(update)),
                )
            }
            6..9 => self.handle(id, Input::Timer(Timer::Order)),
            9..15 if id != other => self.handle(id, Input::Timer(Timer::Gossip { to: other })),
            15..19 if may_recover => self.recover(SURVIVORS[id.index() % 2]),
            _ if self.network.is_empty() => Ok(()),
            _ => {
                let place = self.random.random_range(0..self.network.len().min(8));
                self.deliver(place)
            }
        }
    }

    /// Lets the survivors finish their recovery in isolation.
    fn finish(&mut self) -> Result<(), String> {
        self.is_split = true;
        for _ in 0..30 {
            self.recover(SURVIVORS[0])?;
            for [id, to] in [SURVIVORS, [SURVIVORS[1], SURVIVORS[0]]] {
                self.handle(id, Input::Timer(Timer::Gossip { to }))?;
                self.handle(id, Input::Timer(Timer::Order))?;
                while !self.network.is_empty() {
                    self.deliver(0)?;
                }
            }
        }
        Ok(())
    }

    fn judge_survivors(&self) -> Result<(), String> {
        let [one, other] = SURVIVORS.map(|id| &self.replicas[id.index()].1.replica);
        let is_closed =
            one.group().is_some_and(|group| group.floor > 0 && group.membership().lost == 0);
        if !is_closed || one.value() != other.value() || one.log_len() + other.log_len() > 0 {
            return Err("the survivors have not converged".into());
        }
        let is_hidden = |(id, ts): &&(RequestId, Timestamp)| {
            one.value_ts().covers(ts) && !one.has_lost(ts) && one.timestamp_of(*id).is_none()
        };
        self.replies
            .iter()
            .find(is_hidden)
            .map_or(Ok(()), |(id, _)| Err(format!("{id:?} is lost unnoticed")))
    }
}

fn run(seed: u64, rules: &'static Rules) -> Result<(), String> {
    let mut run = Run::new(seed, rules);
    for (is_split, may_recover) in [(false, false), (true, false), (true, true)] {
        run.is_split = is_split;
        for _ in 0..run.random.random_range(0..150) {
            run.step(may_recover)?;
        }
    }
    // The majority returns to an interrupted recovery. A survivor may then be unable to follow it.
    let returns = seed.is_multiple_of(3);
    if returns {
        run.is_split = false;
        for _ in 0..300 {
            run.step(false)?;
        }
    }
    run.finish()?;
    if returns { Ok(()) } else { run.judge_survivors() }
}

#[test]
fn recovery_keeps_one_order_and_reports_each_loss() {
    for seed in 0..SEEDS {
        assert_eq!(run(seed, &STANDARD), Ok(()), "seed {seed}");
    }
}

#[test]
fn each_rule_of_the_recovery_is_needed() {
    static BUGS: [(&str, Rules); 3] = [
        ("is_unanimous", Rules { is_unanimous: |_| true, ..STANDARD }),
        ("may_vote_for_gaps", Rules { may_vote_for_gaps: |_| true, ..STANDARD }),
        ("survivors_may_choose", Rules { survivors_may_choose: |_| true, ..STANDARD }),
    ];

    for (name, rules) in &BUGS {
        assert!((0..10 * SEEDS).any(|seed| run(seed, rules).is_err()), "{name}");
    }
}
