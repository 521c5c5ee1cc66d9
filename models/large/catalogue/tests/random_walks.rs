//! Random walks through models that combine reconfiguration with all other features, and are too large for an
//! exhaustive search. Each walk ends with a *fair continuation*, a phase without faults in which the cluster
//! must converge. All properties are checked. `src/reconfiguration.rs` explains renewals, trimming and
//! repairs.

use chinwag_check_all::counterexample::describe;
use chinwag_model_catalogue::{
    application::{
        Application,
        BankAction::{self, Deposit, Interest, Withdraw},
    },
    model::{DEFAULTS, Links, Model, ReplicaChoice, ServiceKind},
    model_checker::{Envelope, Evaluation, Expectation, System as _, Transition},
    node::{MembershipEvent, NodeState},
    properties::TERMINATION,
    reconfiguration::{ChangeRequest, Changes, ConfigurationChange},
    system::{NodeEvent, System},
};
use chinwag_models::seeded_bugs::Variant;
use chinwag_proto::node::Limits;
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus, seq::SliceRandom};
use std::collections::BTreeSet;

type Message = chinwag_proto::Message<Application>;

/// The number of runs in each test.
const WALKS: u64 = 240;

/// Maximum number of random steps in one run.
const STEPS_MAX: usize = 400;

/// A fair continuation with more rounds than this counts as endless.
const ROUNDS_MAX: usize = 60;

/// Maximum number of deliveries in one round.
const DELIVERIES_MAX: usize = 500;

/// Maximum number of requested renewals in one run.
const RENEWALS_MAX: usize = 8;

/// The number of batches of random steps for which a member stays absent. One is too short, because each
/// renewal needs consensus and gossip.
const ABSENCE_PHASES: usize = 3;

/// The features of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mix {
    /// Changes of the members.
    Changes,
    /// Renewals, trimming and repairs, mostly together with changes of the members.
    Absences,
    /// A restore at any moment of a consensus round, while the lost members continue among themselves.
    Restore,
}

/// One random run.
struct Walk {
    mix: Mix,
    system: System,
    random: Xoshiro256PlusPlus,
    locals: Vec<NodeState>,
    in_flight: Vec<Envelope<Message>>,
    verdict: Evaluation,
    /// Whether reconfiguration commands may be submitted in the current phase.
    has_commands: bool,
    /// The steps so far, if they are recorded.
    step_log: Option<Vec<String>>,
}

/// Returns a model with a random choice of members, changes, requests and settings.
fn random_model(random: &mut Xoshiro256PlusPlus) -> Model {
    let replicas = random.random_range(1..=4);
    let mut requests = Vec::new();
    for member in 0..replicas {
        let other = (member + 1) % replicas;
        let has_failure = requests
            .iter()
            .any(|r: &ChangeRequest| matches!(r.change, ConfigurationChange::Lose(_)));
        // The last member is never removed as lost, because no other one may be left to submit that.
        requests.extend(match random.random_range(0..6) {
            0 | 1 if !has_failure || member + 1 < replicas => {
                Some(ConfigurationChange::Leave(member).at(member))
            }
            2 if member + 1 < replicas => {
                Some(ConfigurationChange::RemoveRunning(member).at(other))
            }
            3 if member == 0 && replicas >= 3 => Some(ConfigurationChange::Lose(member).at(other)),
            _ => None,
        });
    }

    let is_lost = |r: &ChangeRequest| {
        matches!(r.change, ConfigurationChange::RemoveRunning(_) | ConfigurationChange::Lose(_))
    };
    if requests.iter().any(is_lost) {
        requests.retain(|request| request.change != ConfigurationChange::Leave(replicas - 1));
    }

    let removals = requests.len() as u64;
    for _ in 0..random.random_range(u64::from(removals == 0)..=2) {
        let after = random.random_range(0..=removals.min(u64::from(replicas) - 1));
        requests.push(ConfigurationChange::Join.at(random.random_range(0..replicas)).after(after));
    }

    let mut limits = Limits::STANDARD;
    if random.random_ratio(1, 4) {
        limits.gossip_records = 1;
        limits.answer_records = 1;
        limits.read_replica_records = 1;
    }
    // A single member has no gossip timer that would resume garbage collection, so set this limit only if no
    // member is removed.
    if random.random_ratio(1, 6) && removals == 0 {
        limits.discard_records = 1;
    }

    let mixes: [&[BankAction]; 5] = [
        &[Deposit],
        &[Deposit],
        &[Deposit, Deposit, Withdraw],
        &[Deposit, Withdraw, Deposit, Interest, Deposit],
        &[Deposit, Interest, Deposit, Deposit],
    ];
    let actions = mixes[random.random_range(0..5)];
    Model {
        name: "random",
        replicas,
        has_read_replica: random.random_ratio(1, 5),
        scripts: &["uuuquu", "uququ", "uuu"],
        service: ServiceKind::Bank(actions),
        copies: random.random_range(1..=replicas.min(2)),
        retries: 3,
        views: 3,
        takeovers: true,
        crashes: &[1; 7],
        links: if random.random_ratio(1, 4) && replicas > 2 { Links::Ring } else { Links::Mesh },
        batch: random.random_range(0..3),
        pulls: random.random(),
        records_per_gossip_max: if random.random_ratio(1, 3) { 1 } else { usize::MAX },
        limits,
        changes: Changes::new(requests.leak()).with_early_end(),
        ..DEFAULTS
    }
}

/// Adds renewals, trimming and repairs to a model.
fn add_absences(model: &mut Model, random: &mut Xoshiro256PlusPlus) {
    // With fewer than three members, a renewal has no quorum while one of them is absent.
    if random.random() {
        model.replicas = model.replicas.max(3);
    }

    let nodes = model.membership_for_clients().replicas;
    let mut renewals = Vec::new();
    for _ in 0..random.random_range(1..=RENEWALS_MAX) {
        let change = if random.random_ratio(1, 4) {
            ConfigurationChange::Renew
        } else {
            ConfigurationChange::EndPeriod
        };
        renewals.push(change.at(random.random_range(0..model.replicas)));
    }

    let mut repairs = Vec::new();
    if nodes > 1 {
        for member in 0..nodes {
            let source = (member + random.random_range(1..nodes)) % nodes;
            repairs.extend(random.random_ratio(1, 3).then_some((member, source)));
        }
    }

    let changes = model.changes.and(&renewals).with_repairs(repairs.leak());
    model.changes = changes.with_trims(Vec::from_iter(0..nodes).leak());

    // Without changes, the members stay long enough for several periods.
    if random.random_ratio(1, 3) {
        model.changes.requests = renewals.leak();
        model.changes.repairs = &[];
    }
}

/// Replaces the changes of a model by a restore at the first member, and some joins after it.
fn add_restore(model: &mut Model, random: &mut Xoshiro256PlusPlus) {
    model.replicas = random.random_range(2..=5);
    model.has_read_replica = false;
    model.links = Links::Mesh;
    model.limits.discard_records = Limits::STANDARD.discard_records;
    let mixes: [&[BankAction]; 2] =
        [&[Deposit, Withdraw, Withdraw], &[Withdraw, Deposit, Withdraw, Interest, Deposit]];
    model.service = ServiceKind::Bank(mixes[random.random_range(0..2)]);

    let restore = std::iter::once(ConfigurationChange::Restore(0).at(0));
    let joins = (0..random.random_range(0..=2)).map(|_| ConfigurationChange::Join.at(0).after(1));
    model.changes = Changes::new(Vec::from_iter(restore.chain(joins)).leak());
}

impl Walk {
    /// Runs the walk of a seed until its end or its first violation.
    fn run(mix: Mix, seed: u64, variant: Variant, step_log: Option<Vec<String>>) -> Self {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed / 2);
        // Each model runs with relayed tables, as servers do, and without them.
        let mut model = Model { relays: seed % 2 == 1, ..random_model(&mut random) };
        if mix == Mix::Absences {
            add_absences(&mut model, &mut random);
        }
        if mix == Mix::Restore {
            add_restore(&mut model, &mut random);
        }
        if model.copies > 1 || random.random() {
            let homes = (0..3).map(|_| random.random_range(0..model.replicas)).collect::<Vec<_>>();
            model.replica_choice = ReplicaChoice::Home(homes.leak());
        }
        // Trials multiply the cost of a run.
        if seed.is_multiple_of(5) {
            model.trials = true;
        }

        let system = System::new(&model, variant);
        let starts: Vec<_> = (0..system.nodes()).map(|node| system.start(node)).collect();
        let locals = starts.iter().map(|start| start.local.clone()).collect();
        let mut walk = Self {
            mix,
            system,
            random,
            locals,
            in_flight: Vec::new(),
            verdict: Evaluation::NOTHING,
            has_commands: mix != Mix::Restore,
            step_log,
        };
        for (node, start) in starts.into_iter().enumerate() {
            walk.take(node, start, || "starts".to_owned());
        }

        if mix == Mix::Absences {
            let absent = walk.random.random_range(0..usize::from(model.replicas));
            for _ in 0..ABSENCE_PHASES {
                walk.take_random_steps(&[absent]);
            }
        }
        walk.take_random_steps(&[]);
        if mix == Mix::Restore {
            walk.lose(&Vec::from_iter(1..usize::from(model.replicas)));
        }

        walk.continue_fairly();
        walk
    }

    /// Cuts these members off, and stops them after a while. The others can begin their restore meanwhile.
    fn lose(&mut self, lost: &[usize]) {
        self.has_commands = true;
        self.take_random_steps(lost);
        self.take_random_steps(lost);

        for node in lost {
            self.fire(*node, NodeEvent::Membership(MembershipEvent::Lost));
        }
        self.in_flight.retain(|envelope| !lost.contains(&envelope.src));
    }

    /// Takes some steps, during which the nodes `absent` reach only clients and each other.
    fn take_random_steps(&mut self, absent: &[usize]) {
        let loss_percent = [0, 5, 20][self.random.random_range(0..3)];
        // The messages to and from one node are late for a while.
        let mut slow = usize::MAX;

        for _ in 0..self.random.random_range(0..STEPS_MAX) {
            if self.verdict.violated != 0 {
                return;
            }
            if self.random.random_ratio(1, 40) {
                slow = self.random.random_range(0..self.locals.len());
            }
            if self.in_flight.is_empty() || self.random.random_ratio(1, 3) {
                self.fire_any();
                continue;
            }

            let index = self.random.random_range(0..self.in_flight.len());
            let node = self.random.random_range(self.in_flight[index].to.receivers());
            let ends = [node, self.in_flight[index].src];
            let are_replicas =
                ends.iter().all(|end| matches!(self.locals[*end], NodeState::Replica(_)));
            let is_partitioned =
                are_replicas && absent.contains(&ends[0]) != absent.contains(&ends[1]);
            if is_partitioned && self.random.random() {
                self.in_flight.swap_remove(index);
            }
            if is_partitioned || ends.contains(&slow) {
                continue;
            }

            let envelope = self.in_flight.swap_remove(index);
            if self.random.random_ratio(1, 10) {
                self.in_flight.push(envelope.clone());
            }
            if !self.random.random_ratio(loss_percent, 100) {
                self.deliver(node, &envelope);
            }
        }
    }

    fn fire_any(&mut self) {
        let node = self.random.random_range(0..self.locals.len());
        let local = &self.locals[node];
        let mut events = [self.system.events(node, local), self.system.fair(node, local)].concat();
        events.shuffle(&mut self.random);
        let Some(event) = events.pop() else { return };

        let rarity = match event {
            NodeEvent::Membership(MembershipEvent::Submit(_)) if !self.has_commands => return,
            NodeEvent::Crash
            | NodeEvent::Membership(MembershipEvent::Lost | MembershipEvent::Repair(_)) => 10,
            NodeEvent::Timer(chinwag_proto::Timer::Order) => 3,
            NodeEvent::Timer(_) | NodeEvent::Membership(_) => 1,
        };
        // A read replica sends this poll only once, so it must not be lost.
        let is_last_poll = event == NodeEvent::Membership(MembershipEvent::Poll(None))
            && self.system.model.has_read_replica
            && node == usize::from(self.system.model.replicas);
        if self.random.random_ratio(1, rarity) && !is_last_poll {
            self.fire(node, event);
        }
    }

    fn continue_fairly(&mut self) {
        if self.random.random() {
            self.in_flight.clear();
        }
        if let Some(step_log) = &mut self.step_log {
            step_log.push("no more faults".to_owned());
        }

        for round in 0..ROUNDS_MAX {
            if round == ROUNDS_MAX / 2 {
                self.stop_stranded_replicas();
            }

            for _ in 0..DELIVERIES_MAX {
                if self.verdict.violated != 0 || self.in_flight.is_empty() {
                    break;
                }
                let envelope = self.in_flight.remove(0);
                let mut receivers = envelope.to.receivers();
                receivers.any(|node| self.deliver(node, &envelope));
            }
            if self.verdict.violated != 0 {
                return;
            }

            let mut is_silent = true;
            for node in 0..self.locals.len() {
                for event in self.system.fair(node, &self.locals[node]) {
                    if self.system.fair(node, &self.locals[node]).contains(&event) {
                        self.fire(node, event);
                        is_silent = false;
                    }
                }
            }

            if is_silent {
                let locals: Vec<_> = self.locals.iter().collect();
                self.verdict = self
                    .verdict
                    .and(self.system.check_idle(&locals))
                    .and(self.system.check_final(&locals));
                return;
            }
        }

        self.verdict =
            self.verdict.always(chinwag_model_catalogue::model_checker::TERMINATION, false);
    }

    /// Stops the removed replicas, as an operator would, if there are several. A replica learns of its
    /// removal only from the members that it knows, and these may be gone too.
    fn stop_stranded_replicas(&mut self) {
        let replicas = self.locals.iter().enumerate().filter_map(|(node, local)| match local {
            NodeState::Replica(replica) => Some((node, replica)),
            NodeState::Client(_) => None,
        });
        let is_removed = |removed| replicas.clone().any(|(_, other)| other.has_removed(removed));
        let removed = replicas.clone().filter(|(_, replica)| is_removed(replica));
        let removed: Vec<_> = removed.map(|(node, _)| node).collect();

        if removed.len() > 1 {
            for node in removed {
                self.fire(node, NodeEvent::Membership(MembershipEvent::Lost));
            }
        }
    }

    fn deliver(&mut self, node: usize, envelope: &Envelope<Message>) -> bool {
        let Envelope { src, message, .. } = envelope;
        // After a restore, the survivor can decide a lost update again. A second reply would advance the
        // client's timestamp past the lost updates, and hide the loss. A real session notices the restore
        // first, but a model's client cannot, so drop the reply.
        if let (Mix::Restore, NodeState::Client(client), Message::UpdateReply { id, .. }) =
            (self.mix, &self.locals[node], message)
            && !client.state.in_flight.contains_key(&id.serial.number)
        {
            return true;
        }

        let Some(step) = self.system.deliver(node, &self.locals[node], *src, message) else {
            return false;
        };
        self.take(node, step, || {
            format!("gets from node {src}: {}", chinwag_check_all::counterexample::label(message))
        });
        true
    }

    fn fire(&mut self, node: usize, event: NodeEvent) {
        let step = self.system.fire(node, &self.locals[node], &event);
        self.take(node, step, || format!("{event:?}"));
    }

    fn take(&mut self, node: usize, step: Transition<System>, action: impl FnOnce() -> String) {
        if let Some(step_log) = &mut self.step_log {
            step_log.push(format!("node {node} {}", action()));
        }

        let sent = step.sends.into_iter().map(|(to, message)| Envelope { src: node, to, message });
        self.in_flight.extend(sent);
        if step.local == self.locals[node] {
            return;
        }

        self.verdict = self.verdict.and(self.system.check_node(node, &step.local));
        for (other, local) in self.locals.iter().enumerate().filter(|(other, _)| *other != node) {
            self.verdict =
                self.verdict.and(self.system.check_pair(node, &step.local, other, local));
        }
        self.locals[node] = step.local;
    }

    fn violated(&self) -> Vec<&'static str> {
        let invariants =
            self.system.properties().iter().filter(|p| p.expectation != Expectation::Sometimes);
        let names = invariants.filter(|p| p.is_found_by(self.verdict)).map(|p| p.name);
        let is_endless =
            self.verdict.violated >> chinwag_model_catalogue::model_checker::TERMINATION != 0;
        names.chain(is_endless.then_some(TERMINATION.name)).collect()
    }
}

/// Asserts that no walk violates a property. Returns the reachability checks that the walks have fulfilled.
fn assert_properties(mix: Mix) -> BTreeSet<&'static str> {
    let mut seen = BTreeSet::new();
    for seed in 0..WALKS {
        let walk = Walk::run(mix, seed, Variant::CORRECT, None);
        assert!(walk.violated().is_empty(), "{}", describe_walk(mix, seed, Variant::CORRECT));
        let found = walk.system.properties().iter().filter(|p| p.is_found_by(walk.verdict));
        seen.extend(found.map(|p| p.name));
    }
    seen
}

/// Describes the model, the steps and the last state of the walk of a seed.
fn describe_walk(mix: Mix, seed: u64, variant: Variant) -> String {
    let walk = Walk::run(mix, seed, variant, Some(Vec::new()));
    let model = chinwag_check_all::counterexample::describe_model(&walk.system.model, None);
    let states = walk.locals.iter().map(|local| describe(local).to_string());
    let lines: Vec<_> = walk.step_log.iter().flatten().cloned().chain(states).collect();
    format!("{}\n{model}\nseed {seed:?} violates {:?}", lines.join("\n"), walk.violated())
}

#[test]
#[ignore = "slow"]
fn random_changes_keep_every_property() {
    assert_properties(Mix::Changes);
}

#[test]
#[ignore = "slow"]
fn random_absences_keep_every_property() {
    let seen = assert_properties(Mix::Absences);

    for witness in [
        "a member takes a snapshot",
        "the identifiers of a period expire",
        "an update of a later period is recorded",
    ] {
        assert!(seen.contains(witness), "no run has reached `{witness}`");
    }
}

#[test]
#[ignore = "slow"]
fn random_restores_keep_every_property() {
    let seen = assert_properties(Mix::Restore);

    assert!(seen.contains("an update is applied without its lost dependency"));
}

/// These bugs need more steps than the search of a model can afford.
#[test]
#[ignore = "slow"]
fn random_changes_find_their_seeded_bugs() {
    let bugs = [
        ("discards before a lost entry is closed", "a late duplicate is never recorded again"),
        ("enters an epoch without its cut", "replica state is well-formed"),
        ("counts votes of other epochs", "each durable field agrees with the records"),
        (
            "becomes a member before it has caught up",
            "a log record is discarded only after every replica has it",
        ),
        (
            "votes for a configuration without its cut",
            "an ordered update survives the loss of a replica",
        ),
    ];

    assert_found(Mix::Changes, &bugs);
}

/// Asserts that each seeded bug violates its property in some walk.
fn assert_found(mix: Mix, bugs: &[(&str, &str)]) {
    for (bug, property) in bugs {
        let finds =
            |seed| Walk::run(mix, seed, Variant::with_bug(bug), None).violated().contains(property);
        assert!((0..WALKS).any(finds), "no run finds `{bug}`");
    }
}
