//! Reduces a failing run: removes faults, requests, clients and replicas, and reduces the faults of the
//! network, as long as the same property is violated (delta debugging, Zeller and Hildebrandt, TSE 2002).

use crate::{
    outcome::End,
    plan::{Plan, Task},
    run::run,
    slips::Slip,
};

/// Seeds to try for a smaller cluster: the run's own, and others.
const DICE: [Option<u64>; 6] = [None, Some(0), Some(1), Some(2), Some(3), Some(4)];

/// The largest number of runs to reduce one failure.
pub const RUNS_MAX: u64 = 600;

/// Returns the smallest plan that violates the same property, and the number of runs.
pub fn shrink(plan: &Plan, slip: Option<Slip>) -> (Plan, u64) {
    let End::Broken(what) = run(plan, slip, false).end else { return (plan.clone(), 1) };
    let mut shrinker = Shrinker { best: plan.clone(), slip, what: gist(&what), runs: 1 };
    loop {
        let before = shrinker.best.clone();
        shrinker.round();
        if shrinker.best == before || shrinker.runs >= RUNS_MAX {
            return (shrinker.best, shrinker.runs);
        }
    }
}

/// Returns the violated property, without the details of this run.
fn gist(what: &str) -> String {
    what.split([':', '(']).next().unwrap_or_default().trim().to_owned()
}

struct Shrinker {
    best: Plan,
    slip: Option<Slip>,
    what: String,
    runs: u64,
}

impl Shrinker {
    fn round(&mut self) {
        self.lists(|plan| &mut plan.faults);
        self.lists(|plan| &mut plan.errands);
        self.settings();
        // Random events differ in a smaller cluster, so several seeds are tried.
        for count in 1..self.best.set.replicas {
            if DICE.iter().any(|seed| self.with_replicas(count, *seed)) {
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
        let end = run(&plan, self.slip, false).end;
        let same = matches!(end, End::Broken(what) if gist(&what) == self.what);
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
        const CALMER: [(&str, u64); 11] = [
            ("loss", 0),
            ("twice", 0),
            ("late", 0),
            ("corrupt", 0),
            ("stray", 0),
            ("delay_ms", 1),
            ("copies", 1),
            ("batch", 0),
            ("fragment", 0),
            ("ack_replicas", 1),
            ("large", 0),
        ];
        for (name, value) in CALMER {
            let mut calmer = self.best.clone();
            let place = crate::plan::Setting::NAMES.iter().position(|(known, ..)| *known == name);
            let number = &mut calmer.set.all();
            let number = place.and_then(|place| number.get_mut(place));
            let changed = number.is_some_and(|number| std::mem::replace(*number, value) != value);
            if changed {
                self.tries(calmer);
            }
        }
        let mut sooner = self.best.clone();
        let errands = sooner.errands.iter().map(|errand| errand.at_ms);
        let last = errands.chain(sooner.faults.iter().map(|fault| fault.at_ms)).max();
        sooner.set.calm_ms = last.unwrap_or_default() + 1_000;
        if sooner.set.calm_ms < self.best.set.calm_ms {
            self.tries(sooner);
        }
    }

    fn with_replicas(&mut self, last: u64, seed: Option<u64>) -> bool {
        let mut fewer = self.best.clone();
        fewer.seed = seed.unwrap_or(fewer.seed);
        fewer.set.replicas = last;
        fewer.set.writable = fewer.set.writable.min(last);
        fewer.set.ack_replicas = fewer.set.ack_replicas.min(fewer.set.writable);
        // The new replica has the highest number, so its number changes with the size of the cluster.
        for fault in fewer.faults.iter_mut().filter(|fault| !fault.kind.is_clients()) {
            let is_newcomer = u64::from(fault.who) == self.best.set.replicas;
            fault.who = if is_newcomer { last as u16 } else { fault.who };
        }
        let most = if fewer.replaced().is_some() { last } else { last - 1 };
        fewer.faults.retain(|fault| fault.kind.is_clients() || u64::from(fault.who) <= most);
        self.tries(fewer)
    }

    /// Removes one client without requests, and renumbers the later ones. Returns whether there was one.
    fn without_a_client(&mut self) -> bool {
        let busy = |plan: &Plan, client: u16| {
            plan.errands
                .iter()
                .any(|errand| errand.client == client || errand.what == Task::Tell(client))
        };
        let clients = self.best.set.clients as u16;
        let Some(idle) = (0..clients).find(|client| !busy(&self.best, *client)) else {
            return false;
        };
        if clients == 1 {
            return false;
        }
        let moved = |client: u16| client - u16::from(client > idle);
        DICE.iter().any(|seed| {
            let mut fewer = self.best.clone();
            fewer.seed = seed.unwrap_or(fewer.seed);
            fewer.set.clients -= 1;
            fewer.faults.retain(|fault| !fault.kind.is_clients() || fault.who != idle);
            for errand in &mut fewer.errands {
                errand.client = moved(errand.client);
                if let Task::Tell(to) = &mut errand.what {
                    *to = moved(*to);
                }
            }
            for fault in fewer.faults.iter_mut().filter(|fault| fault.kind.is_clients()) {
                fault.who = moved(fault.who);
            }
            self.tries(fewer)
        })
    }
}
