//! Shrinks a failing plan, so that a person can understand it. It removes faults, requests, clients and
//! replicas, and simplifies the settings, as long as the run still violates the same property (delta
//! debugging, Zeller and Hildebrandt, TSE 2002).

use crate::{
    outcome::End,
    plan::{Action, Plan, Settings},
    run::run,
    seeded_bugs::SimulatedBug,
};

/// The seeds to try with a smaller cluster. `None` keeps the plan's own seed.
const SEEDS: [Option<u64>; 6] = [None, Some(0), Some(1), Some(2), Some(3), Some(4)];

/// The largest number of runs to reduce one failure.
pub const RUNS_MAX: u64 = 600;

/// Returns the smallest plan that was found to violate the same property, and the number of runs that the
/// search took. A plan that does not fail is returned unchanged.
pub fn shrink(plan: &Plan, bug: Option<SimulatedBug>) -> (Plan, u64) {
    let End::Violated(property) = run(plan, bug, /* logs_events */ false).end else {
        return (plan.clone(), 1);
    };
    let mut shrinker =
        Shrinker { best: plan.clone(), bug, property: property_name(&property), runs: 1 };
    loop {
        let before = shrinker.best.clone();
        shrinker.round();
        if shrinker.best == before || shrinker.runs >= RUNS_MAX {
            return (shrinker.best, shrinker.runs);
        }
    }
}

/// Returns the violated property, without the details of this run.
fn property_name(property: &str) -> String {
    property.split([':', '(']).next().unwrap_or_default().trim().to_owned()
}

struct Shrinker {
    /// The smallest plan so far that violates `property`.
    best: Plan,
    bug: Option<SimulatedBug>,
    property: String,
    runs: u64,
}

impl Shrinker {
    /// Tries each kind of simplification once.
    fn round(&mut self) {
        self.shrink_list(|plan| &mut plan.faults);
        self.shrink_list(|plan| &mut plan.operations);
        self.simplify_settings();

        // Random events differ in a smaller cluster, so several seeds are tried.
        for count in 1..self.best.settings.replicas {
            if SEEDS.iter().any(|seed| self.try_replica_count(count, *seed)) {
                break;
            }
        }
        while self.try_removing_client() {}
    }

    /// Keeps this plan as the best one if it fails in the same way. Returns whether it does.
    fn try_plan(&mut self, plan: Plan) -> bool {
        if self.runs >= RUNS_MAX || Plan::parse(&plan.to_string()).is_err() {
            return false;
        }

        self.runs += 1;
        let end = run(&plan, self.bug, /* logs_events */ false).end;
        let fails_alike =
            matches!(end, End::Violated(property) if property_name(&property) == self.property);
        if fails_alike {
            self.best = plan;
        }
        fails_alike
    }

    /// Tries to remove chunks from a list of the plan, and halves their size after each pass.
    fn shrink_list<T: Clone>(&mut self, list: fn(&mut Plan) -> &mut Vec<T>) {
        let mut size = list(&mut self.best).len();
        while size > 0 {
            let mut from = 0;
            while from < list(&mut self.best).len() {
                let mut fewer = self.best.clone();
                let all = list(&mut fewer);
                all.drain(from..(from + size).min(all.len()));
                if !self.try_plan(fewer) {
                    from += size;
                }
            }
            size /= 2;
        }
    }

    /// Tries the simplest value of each setting, and then an earlier end of the faults.
    fn simplify_settings(&mut self) {
        const SIMPLER: [(&str, u64); 22] = [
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
            ("lead_score", 0),
            ("ack_replicas", 1),
            ("subscribers", 0),
            ("holders", 0),
            ("member_apis", 0),
            ("counters", 0),
            ("writers", 0),
            ("shared_clients", 0),
            ("ordered", 0),
            ("backlog", 0),
            ("audit_s", 0),
            ("gateways", 1),
        ];

        for (name, value) in SIMPLER {
            let mut simpler = self.best.clone();
            let index = Settings::NAMES.iter().position(|(known, ..)| *known == name);
            let number = &mut simpler.settings.all();
            let number = index.and_then(|index| number.get_mut(index));
            let changed = number.is_some_and(|number| std::mem::replace(*number, value) != value);
            if changed && simpler.is_end_to_end() == self.best.is_end_to_end() {
                self.try_plan(simpler);
            }
        }

        let mut sooner = self.best.clone();
        let operations = sooner.operations.iter().map(|operation| operation.at_ms);
        let last = operations.chain(sooner.faults.iter().map(|fault| fault.at_ms)).max();
        sooner.settings.faults_end_ms = last.unwrap_or_default() + 1_000;
        if sooner.settings.faults_end_ms < self.best.settings.faults_end_ms {
            self.try_plan(sooner);
        }
    }

    fn try_replica_count(&mut self, count: u64, seed: Option<u64>) -> bool {
        let mut fewer = self.best.clone();
        fewer.seed = seed.unwrap_or(fewer.seed);
        fewer.settings.replicas = count;
        fewer.settings.ack_replicas = fewer.settings.ack_replicas.min(count);
        fewer.faults.retain(|planned| {
            planned.fault.machine().is_none_or(|machine| u64::from(machine) < count)
        });
        self.try_plan(fewer)
    }

    /// Tries to remove one client without requests, and renumbers the later ones. Returns whether the plan
    /// still failed.
    fn try_removing_client(&mut self) -> bool {
        let is_used = |plan: &Plan, client: u16| {
            plan.operations.iter().any(|operation| {
                operation.client == client || operation.action == Action::Tell(client)
            })
        };
        let clients = self.best.settings.clients as u16;
        let Some(idle) = (0..clients).find(|client| !is_used(&self.best, *client)) else {
            return false;
        };
        if clients == 1 {
            return false;
        }

        let renumber = |client: u16| client - u16::from(client > idle);
        SEEDS.iter().any(|seed| {
            let mut fewer = self.best.clone();
            fewer.seed = seed.unwrap_or(fewer.seed);
            fewer.settings.clients -= 1;
            fewer.faults.retain(|planned| planned.fault.client() != Some(idle));
            for operation in &mut fewer.operations {
                operation.client = renumber(operation.client);
                if let Action::Tell(to) = &mut operation.action {
                    *to = renumber(*to);
                }
            }
            for client in fewer.faults.iter_mut().filter_map(|planned| planned.fault.client_mut()) {
                *client = renumber(*client);
            }
            self.try_plan(fewer)
        })
    }
}
