//! Reduces a failing run: removes faults, requests, clients and replicas, and reduces the faults of the
//! network, as long as the same property is violated (delta debugging, Zeller and Hildebrandt, TSE 2002).

use crate::{
    mutations::Mutation,
    outcome::End,
    plan::{Action, Plan},
    run::run,
};

/// Seeds to try for a smaller cluster: the run's own, and others.
const SEEDS: [Option<u64>; 6] = [None, Some(0), Some(1), Some(2), Some(3), Some(4)];

/// The largest number of runs to reduce one failure.
pub const RUNS_MAX: u64 = 600;

/// Returns the smallest plan that violates the same property, and the number of runs.
pub fn shrink(plan: &Plan, mutation: Option<Mutation>) -> (Plan, u64) {
    let End::Violated(what) = run(plan, mutation, false).end else { return (plan.clone(), 1) };
    let mut shrinker =
        Shrinker { best: plan.clone(), mutation, what: property_name(&what), runs: 1 };
    loop {
        let before = shrinker.best.clone();
        shrinker.round();
        if shrinker.best == before || shrinker.runs >= RUNS_MAX {
            return (shrinker.best, shrinker.runs);
        }
    }
}

/// Returns the violated property, without the details of this run.
fn property_name(what: &str) -> String {
    what.split([':', '(']).next().unwrap_or_default().trim().to_owned()
}

struct Shrinker {
    best: Plan,
    mutation: Option<Mutation>,
    what: String,
    runs: u64,
}

impl Shrinker {
    fn round(&mut self) {
        self.lists(|plan| &mut plan.faults);
        self.lists(|plan| &mut plan.operations);
        self.settings();
        // Random events differ in a smaller cluster, so several seeds are tried.
        for count in 1..self.best.settings.replicas {
            if SEEDS.iter().any(|seed| self.with_replicas(count, *seed)) {
                break;
            }
        }
        while self.without_a_client() {}
    }

    /// Keeps this plan as the best one if it fails in the same way. Returns whether it does.
    fn tries(&mut self, plan: Plan) -> bool {
        if self.runs >= RUNS_MAX || Plan::parse(&plan.to_string()).is_err() {
            return false;
        }
        self.runs += 1;
        let end = run(&plan, self.mutation, false).end;
        let same = matches!(end, End::Violated(what) if property_name(&what) == self.what);
        if same {
            self.best = plan;
        }
        same
    }

    /// Removes parts of a list, from long ones to short ones.
    fn lists<T: Clone>(&mut self, list: fn(&mut Plan) -> &mut Vec<T>) {
        let mut size = list(&mut self.best).len();
        while size > 0 {
            let mut from = 0;
            while from < list(&mut self.best).len() {
                let mut fewer = self.best.clone();
                let all = list(&mut fewer);
                all.drain(from..(from + size).min(all.len()));
                if !self.tries(fewer) {
                    from += size;
                }
            }
            size /= 2;
        }
    }

    fn settings(&mut self) {
        const SIMPLER: [(&str, u64); 19] = [
            ("rate", 0),
            ("loss", 0),
            ("duplicate", 0),
            ("late", 0),
            ("corrupt", 0),
            ("outlier", 0),
            ("delay_ms", 1),
            ("copies", 1),
            ("batch", 0),
            ("fragment", 0),
            ("ack_replicas", 1),
            ("subscribers", 0),
            ("holders", 0),
            ("member_apis", 0),
            ("writers", 0),
            ("ordered", 0),
            ("backlog", 0),
            ("audit_s", 0),
            ("gateways", 1),
        ];
        for (name, value) in SIMPLER {
            let mut simpler = self.best.clone();
            let place = crate::plan::Settings::NAMES.iter().position(|(known, ..)| *known == name);
            let number = &mut simpler.settings.all();
            let number = place.and_then(|place| number.get_mut(place));
            let changed = number.is_some_and(|number| std::mem::replace(*number, value) != value);
            if changed && simpler.is_end_to_end() == self.best.is_end_to_end() {
                self.tries(simpler);
            }
        }
        let mut sooner = self.best.clone();
        let operations = sooner.operations.iter().map(|operation| operation.at_ms);
        let last = operations.chain(sooner.faults.iter().map(|fault| fault.at_ms)).max();
        sooner.settings.faults_end_ms = last.unwrap_or_default() + 1_000;
        if sooner.settings.faults_end_ms < self.best.settings.faults_end_ms {
            self.tries(sooner);
        }
    }

    fn with_replicas(&mut self, last: u64, seed: Option<u64>) -> bool {
        let mut fewer = self.best.clone();
        fewer.seed = seed.unwrap_or(fewer.seed);
        fewer.settings.replicas = last;
        fewer.settings.ack_replicas = fewer.settings.ack_replicas.min(last);
        fewer.faults.retain(|fault| fault.kind.targets_client() || u64::from(fault.target) < last);
        self.tries(fewer)
    }

    /// Removes one client without requests, and renumbers the later ones. Returns whether there was one.
    fn without_a_client(&mut self) -> bool {
        let busy = |plan: &Plan, client: u16| {
            plan.operations.iter().any(|operation| {
                operation.client == client || operation.action == Action::Tell(client)
            })
        };
        let clients = self.best.settings.clients as u16;
        let Some(idle) = (0..clients).find(|client| !busy(&self.best, *client)) else {
            return false;
        };
        if clients == 1 {
            return false;
        }
        let moved = |client: u16| client - u16::from(client > idle);
        SEEDS.iter().any(|seed| {
            let mut fewer = self.best.clone();
            fewer.seed = seed.unwrap_or(fewer.seed);
            fewer.settings.clients -= 1;
            fewer.faults.retain(|fault| !fault.kind.targets_client() || fault.target != idle);
            for operation in &mut fewer.operations {
                operation.client = moved(operation.client);
                if let Action::Tell(to) = &mut operation.action {
                    *to = moved(*to);
                }
            }
            for fault in fewer.faults.iter_mut().filter(|fault| fault.kind.targets_client()) {
                fault.target = moved(fault.target);
            }
            self.tries(fewer)
        })
    }
}
