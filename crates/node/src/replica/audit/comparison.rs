//! One comparison of values, on the side that asks: a member in an audit, or `chinwag doctor`. `digests.rs`
//! answers the requests.
//!
//! Values can be compared only after the same updates, but the replicas keep applying new ones. So first each
//! replica *captures* its value: it keeps a clone and the records that follow, and reports its value
//! timestamp. The merge of these timestamps is the *target*. Then each replica advances its clone to exactly
//! the target, and reports the digest of the result.
//!
//! Only replicas with the same *types*, that is, the same version and type fingerprint of the service, can be
//! compared.

use crate::wire::{Names, NoDigest, ValueReport};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    service::ServiceTypes,
};
use chinwag_service::dynamic::{DigestComparison, ValueDigest};
use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

/// A replica may take any time to compute its digest, but is left out if it stays silent for this long.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// A result of a [`Comparison`].
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// These replicas, at least two, have equal values.
    Equal(Vec<ReplicaId>),
    /// The values differ at this timestamp. The replicas are grouped by value, with the largest group first.
    Different(Timestamp, Vec<Vec<ReplicaId>>),
    /// These replicas were not compared with the others, for this reason.
    NotCompared(Vec<ReplicaId>, String),
}

impl Verdict {
    /// Returns the verdict in words.
    pub fn explain(&self, names: &Names) -> String {
        match self {
            Self::Equal(ids) => format!("equal on {}", names.list(ids)),
            Self::NotCompared(ids, reason) => {
                format!("not compared on {}: {reason}", names.list(ids))
            }
            Self::Different(at, groups) => {
                let groups: Vec<_> = groups.iter().map(|group| names.list(group)).collect();
                let groups = groups.join("; another on ");
                format!("different after the same updates {at:?}: one value on {groups}")
            }
        }
    }
}

/// The state of a comparison of values. It does no I/O.
#[derive(Debug)]
pub struct Comparison {
    /// The last valid reply of each replica, and when it arrived.
    replicas: BTreeMap<ReplicaId, Option<(ValueReport, Duration)>>,
    /// The target of each replica that takes part. `None` while the replicas capture their values.
    targets: Option<BTreeMap<ReplicaId, Timestamp>>,
    /// The deadline of the current phase: first for capturing, and then for reaching the target.
    phase_ends_at: Duration,
    catch_up_within: Duration,
}

impl Comparison {
    /// Begins a comparison. It leaves out the replicas that have not captured their values at `captured_by`,
    /// or that have not applied the updates of the others after the further time `catch_up_within`.
    pub fn new(
        replicas: impl Iterator<Item = ReplicaId>,
        captured_by: Duration,
        catch_up_within: Duration,
    ) -> Self {
        let replicas = replicas.map(|id| (id, None)).collect();
        Self { replicas, targets: None, phase_ends_at: captured_by, catch_up_within }
    }

    /// Returns the requests to send now: `None` asks a replica to capture its value, and a timestamp asks for
    /// the digest at that target. Call this until it returns no requests, at intervals well below
    /// [`CAPTURE_IDLE_TIMEOUT`](super::CAPTURE_IDLE_TIMEOUT).
    pub fn requests(&mut self, now: Duration) -> Vec<(ReplicaId, Option<Timestamp>)> {
        if self.targets.is_none() {
            let is_missing = |id| matches!(self.reply(id), None | Some(Err(NoDigest::RateLimited)));
            if now < self.phase_ends_at && self.ids().any(is_missing) {
                let asked = self.ids().filter(|id| is_missing(*id) || self.has_captured(*id));
                return asked.map(|id| (id, None)).collect();
            }

            self.targets = Some(self.ids().filter_map(|id| Some((id, self.target(id)?))).collect());
            self.phase_ends_at = now + self.catch_up_within;
        }

        let open = self.targets.iter().flatten().filter(|(id, _)| self.awaits_digest(**id, now));
        open.map(|(id, target)| (*id, Some(target.clone()))).collect()
    }

    /// Handles the reply to a request of this comparison.
    pub fn on_report(&mut self, now: Duration, from: ReplicaId, report: ValueReport) {
        let is_valid = match &self.targets {
            None => self.replicas.contains_key(&from) && report.digest.is_err(),
            Some(targets) => {
                let is_late =
                    matches!(report.digest, Err(NoDigest::Captured | NoDigest::RateLimited));
                // The replica can have been upgraded since its last reply.
                let has_same_types = self.types(from) == Some(report.types);
                targets.contains_key(&from)
                    && has_same_types
                    && !is_late
                    && self.digest(from).is_none()
            }
        };

        if is_valid {
            self.replicas.insert(from, Some((report, now)));
        }
    }

    /// Returns the sets of digests that can be compared: those with the same types, at least two in each.
    pub fn digests(&self) -> Vec<Vec<(ReplicaId, ValueDigest)>> {
        let mut by_types = BTreeMap::<_, Vec<_>>::new();
        for (id, digest) in self.ids().filter_map(|id| Some((id, self.digest(id)?))) {
            by_types.entry(self.types(id)).or_default().push((id, digest));
        }
        by_types.into_values().filter(|digests| digests.len() > 1).collect()
    }

    /// Returns the verdicts. Each replica occurs in exactly one.
    pub fn verdicts(&self) -> Vec<Verdict> {
        let mut verdicts = Vec::new();
        let mut compared = Vec::new();
        for digests in self.digests() {
            let contents = groups(&digests, |found| found != DigestComparison::Different);
            let equal = groups(&digests, |found| found == DigestComparison::Equal).remove(0);
            if contents.len() > 1 {
                let targets = self.targets.as_ref().expect("digests follow the targets");
                compared.extend(contents.concat());
                verdicts.push(Verdict::Different(targets[&digests[0].0].clone(), contents));
            } else if equal.len() > 1 {
                compared.extend(&equal);
                verdicts.push(Verdict::Equal(equal));
            }
        }

        let mut by_reason = BTreeMap::<_, Vec<_>>::new();
        for id in self.ids().filter(|id| !compared.contains(id)) {
            by_reason.entry(self.reason(id)).or_default().push(id);
        }
        verdicts
            .extend(by_reason.into_iter().map(|(reason, ids)| Verdict::NotCompared(ids, reason)));
        verdicts
    }

    /// Returns whether a replica may still deliver its digest in time.
    fn awaits_digest(&self, id: ReplicaId, now: Duration) -> bool {
        let Some((report, reported_at)) = &self.replicas[&id] else { return false };
        match report.digest {
            Err(NoDigest::Running) => now < *reported_at + REPLY_TIMEOUT,
            Err(NoDigest::Captured | NoDigest::Behind) => now < self.phase_ends_at,
            _ => false,
        }
    }

    /// Returns the merged value timestamps of the replicas that can be compared with this one, if any can.
    fn target(&self, id: ReplicaId) -> Option<Timestamp> {
        let mut partners = self.partners(id).filter(|other| self.has_captured(*other)).peekable();
        if partners.peek().is_none() || !self.has_captured(id) {
            return None;
        }

        let mut target = self.report(id)?.value_ts.clone();
        for report in partners.filter_map(|other| self.report(other)) {
            target.merge(&report.value_ts);
        }
        Some(target)
    }

    /// Explains why a replica is in no other verdict.
    fn reason(&self, id: ReplicaId) -> String {
        let has_target = self.targets.as_ref().is_some_and(|targets| targets.contains_key(&id));
        let has_others = self.ids().any(|other| other != id && self.report(other).is_some());

        let reason = match self.reply(id) {
            None => "no answer",
            Some(_) if has_others && self.partners(id).next().is_none() => {
                "the versions of the service do not match"
            }
            Some(Err(reason)) if has_target || *reason != NoDigest::Captured => {
                return reason.to_string();
            }
            Some(Ok(_)) if self.partners(id).any(|other| self.digest(other).is_some()) => {
                "the values have the same elements in another order, and the collection can be a list or a \
                 set. Select the data in `Service::comparable`"
            }
            Some(_) => "no other replica is available",
        };
        reason.into()
    }

    fn ids(&self) -> impl Iterator<Item = ReplicaId> {
        self.replicas.keys().copied()
    }

    /// Returns the other replicas with the same types.
    fn partners(&self, id: ReplicaId) -> impl Iterator<Item = ReplicaId> {
        self.ids().filter(move |other| *other != id && self.types(*other) == self.types(id))
    }

    fn report(&self, id: ReplicaId) -> Option<&ValueReport> {
        self.replicas.get(&id)?.as_ref().map(|(report, _)| report)
    }

    fn reply(&self, id: ReplicaId) -> Option<&Result<ValueDigest, NoDigest>> {
        self.report(id).map(|report| &report.digest)
    }

    fn types(&self, id: ReplicaId) -> Option<ServiceTypes> {
        self.report(id).map(|report| report.types)
    }

    fn digest(&self, id: ReplicaId) -> Option<ValueDigest> {
        self.reply(id)?.as_ref().ok().copied()
    }

    fn has_captured(&self, id: ReplicaId) -> bool {
        self.reply(id) == Some(&Err(NoDigest::Captured))
    }
}

/// Groups the replicas whose digests are alike. The largest group comes first.
fn groups(
    digests: &[(ReplicaId, ValueDigest)],
    is_alike: fn(DigestComparison) -> bool,
) -> Vec<Vec<ReplicaId>> {
    let mut groups: Vec<(ValueDigest, Vec<ReplicaId>)> = Vec::new();
    for (id, digest) in digests {
        match groups.iter_mut().find(|(other, _)| is_alike(digest.compare(other))) {
            Some((_, group)) => group.push(*id),
            None => groups.push((*digest, vec![*id])),
        }
    }

    groups.sort_by_key(|(_, group)| Reverse(group.len()));
    groups.into_iter().map(|(_, group)| group).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::SECOND;
    use chinwag_service::demos::BankAccount;

    const ALL: [ReplicaId; 3] = [ReplicaId(0), ReplicaId(1), ReplicaId(2)];

    /// The version of a replica that answers, and its balance at the target or the reason for having none.
    type State = Option<(u32, Result<i64, NoDigest>)>;

    /// Compares replicas of which each has applied only one update of its own at first.
    fn verdicts(states: &[State; 3]) -> Vec<Verdict> {
        let mut comparison = Comparison::new(ALL.into_iter(), 2 * SECOND, 2 * SECOND);
        for now in (0..10).map(|seconds| seconds * SECOND) {
            for (id, at) in comparison.requests(now) {
                let Some((version, balance)) = states[id.index()].clone() else { continue };
                let digest = at.ok_or(NoDigest::Captured).and_then(|at| {
                    Ok(ValueDigest::compute(&BankAccount::with_balance(balance?), &at)
                        .unwrap()
                        .unwrap())
                });
                let types = ServiceTypes { version, fingerprint: 1 };
                let value_ts = Timestamp::zero(3).with(id, 1);
                comparison.on_report(now, id, ValueReport { types, value_ts, digest });
            }
        }

        assert_eq!(comparison.requests(10 * SECOND), []);
        comparison.verdicts()
    }

    #[test]
    fn difference_names_the_largest_group_first() {
        let found = verdicts(&[Some((1, Ok(1))), Some((1, Ok(50))), Some((1, Ok(50)))]);

        let groups = vec![vec![ALL[1], ALL[2]], vec![ALL[0]]];
        assert_eq!(found, [Verdict::Different([1, 1, 1].into_iter().collect(), groups)]);
    }

    #[test]
    fn replica_without_a_comparable_digest_is_not_compared() {
        for (third, expected) in [
            (None, "no answer"),
            (Some((2, Ok(9))), "versions"),
            (Some((1, Err(NoDigest::Behind))), "in time"),
        ] {
            let found = verdicts(&[Some((1, Ok(50))), Some((1, Ok(50))), third]);

            let [Verdict::Equal(equal), Verdict::NotCompared(rest, reason)] = &found[..] else {
                panic!("{found:?}");
            };
            assert_eq!((&equal[..], &rest[..]), ALL.split_at(2));
            assert!(reason.contains(expected), "{reason}");
        }
    }
}
