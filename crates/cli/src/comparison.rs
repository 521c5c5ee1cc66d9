//! Compares the values of replicas for `chinwag doctor`. `health.rs` prints the verdicts.

use chinwag::{
    ReplicaId, Timestamp,
    encoding::{DigestComparison, ValueDigest},
    protocol::ServiceTypes,
    wire::{NoDigest, ValueReport},
};
use std::collections::BTreeMap;

/// The replies of replicas to one request.
pub type Reports = BTreeMap<ReplicaId, ValueReport>;

/// A result of the comparison.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// These replicas, at least two, have equal values.
    Equal(Vec<ReplicaId>),
    /// Each group of replicas has another value at this timestamp. The largest group comes first.
    Different(Timestamp, Vec<Vec<ReplicaId>>),
    /// These replicas were not compared with the others, for this reason.
    NotCompared(Vec<ReplicaId>, String),
}

/// The state of a comparison. Under traffic it takes several steps, each with the replicas that happen to
/// have the same value timestamp.
#[derive(Default)]
pub struct Comparison {
    replicas: BTreeMap<ReplicaId, Member>,
    /// Pairs of replicas whose digests were not equal.
    unequal: Vec<(ReplicaId, ReplicaId)>,
    /// The difference with the most replicas.
    difference: Option<(Timestamp, Vec<Vec<ReplicaId>>)>,
}

struct Member {
    /// Replicas whose digests were equal have the same class.
    class: ReplicaId,
    /// The last reply. `None` if the replica did not answer.
    report: Option<ValueReport>,
    /// Why the replica cannot be compared, however long the comparison waits.
    link_error: Option<String>,
    was_rate_limited: bool,
    is_reordered: bool,
}

impl Comparison {
    /// Begins a comparison of these replicas.
    pub fn new(replicas: impl Iterator<Item = ReplicaId>) -> Self {
        let member = |class| Member {
            class,
            report: None,
            link_error: None,
            was_rate_limited: false,
            is_reordered: false,
        };
        Self { replicas: replicas.map(|id| (id, member(id))).collect(), ..Self::default() }
    }

    /// Returns the replicas that answer and can give a digest.
    pub fn candidates(&self) -> Vec<ReplicaId> {
        self.replicas.keys().copied().filter(|id| self.state(*id).is_some()).collect()
    }

    /// Returns whether further steps cannot add anything.
    pub fn is_complete(&self) -> bool {
        let all = self.candidates();
        !all.iter().any(|a| all.iter().any(|b| self.is_open(*a, *b)))
    }

    /// Returns replicas that are worth comparing now, and their common value timestamp.
    pub fn next(&self) -> Option<(Vec<ReplicaId>, Timestamp)> {
        let all = self.candidates();
        all.iter().find_map(|first| {
            let state = self.state(*first)?;
            let mut group = all.clone();
            group.retain(|other| self.state(*other) == Some(state));
            let is_open = group.iter().any(|other| self.is_open(*first, *other));
            is_open.then(|| (group, state.1.clone()))
        })
    }

    /// Handles the replies of the `asked` replicas to a request for their digests at `at`.
    pub fn on_reports(&mut self, asked: &[ReplicaId], at: Option<&Timestamp>, reports: &Reports) {
        for (id, member) in self.replicas.iter_mut().filter(|(id, _)| asked.contains(id)) {
            member.report = reports.get(id).cloned();
            match member.report.as_ref().map(|report| &report.digest) {
                None | Some(Ok(_) | Err(NoDigest::OtherTimestamp)) => {}
                Some(Err(NoDigest::RateLimited | NoDigest::Running)) => {
                    member.was_rate_limited = true
                }
                Some(Err(NoDigest::Starting)) => member.link_error = Some("still starting".into()),
                Some(Err(NoDigest::OptedOut)) => {
                    member.link_error =
                        Some("the service opts out in `Service::comparable`".into());
                }
                Some(Err(NoDigest::Failed(why))) => {
                    member.link_error = Some(format!("the digest failed: {why}"));
                }
            }
        }
        let Some(at) = at else { return };
        // A replica can have been upgraded since its last reply.
        let mut by_types: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (id, report) in reports {
            if let Ok(digest) = report.digest {
                by_types.entry(report.types).or_default().push((*id, digest));
            }
        }
        for digests in by_types.values() {
            self.compare(at, digests);
        }
    }

    /// Returns the verdicts. Each replica occurs in exactly one.
    pub fn verdicts(&self) -> Vec<Verdict> {
        let mut verdicts = Vec::new();
        let mut compared = Vec::new();
        if let Some((at, groups)) = &self.difference {
            let mut groups = groups.clone();
            compared = groups.concat();
            for group in &mut groups {
                let mut others = self.class_of(group[0]);
                others.retain(|id| !compared.contains(id));
                compared.extend(&others);
                group.extend(others);
                group.sort();
            }
            groups.sort_by_key(|group| std::cmp::Reverse(group.len()));
            verdicts.push(Verdict::Different(at.clone(), groups));
        } else {
            let classes = self.replicas.keys().rev().map(|id| self.class_of(*id));
            if let Some(class) = classes.max_by_key(Vec::len).filter(|class| class.len() > 1) {
                compared.clone_from(&class);
                verdicts.push(Verdict::Equal(class));
            }
        }
        let mut by_reason: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for id in self.replicas.keys().filter(|id| !compared.contains(id)) {
            by_reason.entry(self.reason(*id, &compared)).or_default().push(*id);
        }
        verdicts.extend(by_reason.into_iter().map(|(why, ids)| Verdict::NotCompared(ids, why)));
        verdicts
    }

    fn compare(&mut self, at: &Timestamp, digests: &[(ReplicaId, ValueDigest)]) {
        // One replica for each digest so far, and the groups without a certain difference.
        let mut distinct: Vec<(ReplicaId, ValueDigest)> = Vec::new();
        let mut groups: Vec<(ValueDigest, Vec<ReplicaId>)> = Vec::new();
        for (id, digest) in digests {
            match groups
                .iter_mut()
                .find(|(other, _)| digest.compare(other) != DigestComparison::Different)
            {
                Some((_, group)) => group.push(*id),
                None => groups.push((*digest, vec![*id])),
            }
            match distinct
                .iter()
                .find(|(_, other)| digest.compare(other) == DigestComparison::Equal)
            {
                Some((other, _)) => self.join(*other, *id),
                None => {
                    self.unequal.extend(distinct.iter().map(|(other, _)| (*other, *id)));
                    distinct.push((*id, *digest));
                }
            }
        }
        for (id, digest) in digests {
            let member = self.replicas.get_mut(id).expect("only members are asked");
            member.is_reordered |= distinct
                .iter()
                .any(|(_, other)| digest.compare(other) == DigestComparison::Reordered);
        }
        let known = self.difference.as_ref().map_or(0, |(_, groups)| groups.concat().len());
        if groups.len() > 1 && digests.len() > known {
            self.difference = Some((at.clone(), groups.into_iter().map(|(_, ids)| ids).collect()));
        }
    }

    fn join(&mut self, a: ReplicaId, b: ReplicaId) {
        let kept = self.replicas[&a].class;
        let dropped = self.replicas[&b].class;
        for member in self.replicas.values_mut().filter(|member| member.class == dropped) {
            member.class = kept;
        }
    }

    fn class_of(&self, id: ReplicaId) -> Vec<ReplicaId> {
        let class = self.replicas[&id].class;
        self.replicas.keys().copied().filter(|other| self.replicas[other].class == class).collect()
    }

    /// Returns the types and the value timestamp of a candidate.
    fn state(&self, id: ReplicaId) -> Option<(ServiceTypes, &Timestamp)> {
        let member = &self.replicas[&id];
        let report = member.report.as_ref().filter(|_| member.link_error.is_none())?;
        Some((report.types, &report.value_ts))
    }

    fn types(&self, id: ReplicaId) -> Option<ServiceTypes> {
        self.state(id).map(|(types, _)| types)
    }

    /// Returns whether two candidates can be compared, and the result does not follow from earlier steps.
    fn is_open(&self, a: ReplicaId, b: ReplicaId) -> bool {
        let class = |id: ReplicaId| self.replicas[&id].class;
        let pair = [class(a), class(b)];
        let is_pair =
            |(x, y): &(_, _)| pair == [class(*x), class(*y)] || pair == [class(*y), class(*x)];
        pair[0] != pair[1] && self.types(a) == self.types(b) && !self.unequal.iter().any(is_pair)
    }

    /// Explains why a replica is not among the `compared` ones.
    fn reason(&self, id: ReplicaId, compared: &[ReplicaId]) -> String {
        let member = &self.replicas[&id];
        let mut others = self.candidates();
        others.retain(|other| *other != id && (compared.is_empty() || compared.contains(other)));
        let is_limited = |id: &ReplicaId| self.replicas[id].was_rate_limited;
        let reason = if let Some(link_error) = &member.link_error {
            link_error
        } else if member.report.is_none() {
            "no answer"
        } else if others.is_empty() {
            "no other replica is available"
        } else if others.iter().all(|other| self.types(*other) != self.types(id)) {
            "the versions of the service do not match"
        } else if member.is_reordered {
            "the values have the same elements in another order, and the collection can be a list or a set. \
             Select the data in `Service::comparable`"
        } else if is_limited(&id) || others.iter().any(is_limited) {
            "replicas limit how often they compute a digest. Try again later"
        } else {
            "the value timestamps never matched. Try again with fewer updates, or with a higher --compare-ms"
        };
        reason.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag::services::BankAccount;

    const ALL: [ReplicaId; 3] = [ReplicaId(0), ReplicaId(1), ReplicaId(2)];

    /// The version, the number of applied updates and the balance of a replica that answers.
    type State = Option<(u32, u64, i64)>;

    /// Compares replicas that have these states, one after the other.
    fn verdicts(moments: &[[State; 3]]) -> Vec<Verdict> {
        let mut comparison = Comparison::new(ALL.into_iter());
        for states in moments {
            comparison.on_reports(&ALL, None, &reports(states, &ALL, None));
            while let Some((group, at)) = comparison.next() {
                comparison.on_reports(&group, Some(&at), &reports(states, &group, Some(&at)));
            }
        }
        comparison.verdicts()
    }

    fn reports(states: &[State; 3], of: &[ReplicaId], at: Option<&Timestamp>) -> Reports {
        let report = |id: &ReplicaId| {
            let (version, count, balance) = states[id.index()]?;
            let value_ts = Timestamp::from_iter([count]);
            let digest = ValueDigest::of(&BankAccount::with_balance(balance), &value_ts).unwrap();
            let digest = digest.filter(|_| at == Some(&value_ts)).ok_or(NoDigest::OtherTimestamp);
            let types = ServiceTypes { version, fingerprint: 1 };
            Some((*id, ValueReport { types, value_ts, digest }))
        };
        of.iter().filter_map(report).collect()
    }

    #[test]
    fn pairs_at_other_timestamps_add_up() {
        let first = [Some((1, 5, 50)), Some((1, 5, 50)), Some((1, 4, 40))];
        let second = [Some((1, 7, 70)), Some((1, 6, 60)), Some((1, 6, 60))];

        assert_eq!(verdicts(&[first, second]), [Verdict::Equal(ALL.into())]);
    }

    #[test]
    fn lagging_replica_is_named_when_it_catches_up() {
        let first = [Some((1, 4, 1)), Some((1, 5, 50)), Some((1, 5, 50))];
        let second = [Some((1, 6, 2)), Some((1, 6, 60)), Some((1, 7, 70))];

        let groups = vec![vec![ALL[1], ALL[2]], vec![ALL[0]]];
        assert_eq!(
            verdicts(&[first, second]),
            [Verdict::Different([6].into_iter().collect(), groups)]
        );
    }

    #[test]
    fn replica_without_a_match_is_not_compared() {
        for (third, expected) in
            [(None, "no answer"), (Some((2, 5, 9)), "versions"), (Some((1, 4, 50)), "timestamps")]
        {
            let found = verdicts(&[[Some((1, 5, 50)), Some((1, 5, 50)), third]]);

            let [Verdict::Equal(equal), Verdict::NotCompared(rest, why)] = &found[..] else {
                panic!("{found:?}");
            };
            assert_eq!((&equal[..], &rest[..]), ALL.split_at(2));
            assert!(why.contains(expected), "{why}");
        }
    }
}
