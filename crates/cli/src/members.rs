//! `chinwag members` and `chinwag remove`. A replica joins by `chinwag serve --join`.

use crate::{CliError, config_with, status::StatusArgs, survey::Survey};
use chinwag_node::{
    config::Config,
    protocol::ServiceTable,
    transport::Transport,
    wire::{Codec, GroupReply, GroupRequest, Packet},
};
use chinwag_proto::{
    ChangeRefusal, Group, GroupAction, GroupCommand, MemberName, MemberState, ReplicaId, Sender,
    Timestamp,
};
use chinwag_runtime::{
    net::{ReplicaTransport, lookup},
    settings::replica_options,
};
use chinwag_services::Counter;
use clap::Args;
use serde_json::json;
use std::{
    io::{self, IsTerminal},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    thread,
    time::{Duration, Instant},
};

/// The end of the help of `remove`.
pub const ABOUT: &str =
    "The member stops taking updates, hands over its records, and exits. Nothing is lost.
With --lost, the others remove a member that does not answer. Updates that only this
member had are lost.
The command needs the key ring of the replicas. It can be interrupted and repeated.";

/// Members notice within this time that a peer has stopped or has returned, also over long links.
pub const MEMBERS_NOTICE_WITHIN: Duration = Duration::from_secs(12);

/// The pause between two checks whether a change has taken effect.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long a step can take before the command says that it waits for it.
const QUIET_FOR: Duration = Duration::from_millis(500);

/// Options of `chinwag remove`.
#[derive(Args)]
pub struct RemoveArgs {
    /// The name or the address of the member, as `chinwag members` shows them.
    member: String,
    /// Remove a member that does not answer. Updates that only this member had are lost.
    #[arg(long)]
    lost: bool,
    /// With --lost: do not ask.
    #[arg(long, requires = "lost")]
    yes: bool,
    /// How long to wait for the outcome, in seconds.
    #[arg(long, default_value_t = 60)]
    wait_s: u32,
    #[command(flatten)]
    cluster: StatusArgs,
}

/// Prints the members of a cluster, and the unfinished changes.
pub fn members(args: &StatusArgs) -> Result<(), CliError> {
    let config = config_with(&args.config, args.keys.as_ref())?;
    let survey = Survey::take(&config, Duration::from_millis(args.timeout_ms))?;
    let group = &survey.group;
    if !args.json {
        println!("epoch {}", group.epoch);
    }
    for (id, member) in group.places().filter(|(_, member)| member.state != MemberState::Free) {
        let name = MemberName { id, generation: member.generation };
        let address = survey.address_of(name);
        let answer = survey.answer_of(name);
        let is_lost = member.state == MemberState::Lost;
        let waits_for = if is_lost { survey.unconfirmed() } else { Vec::new() };
        let (state, text) = match answer {
            _ if is_lost => ("lost", format!("was removed as lost; {}", closing(&waits_for))),
            None => ("member", "does not answer".into()),
            Some(own) if own.is_leaving => ("leaving", "answers, and leaves".into()),
            Some(own) if own.group.epoch < group.epoch => {
                ("member", format!("answers, and is still in epoch {}", own.group.epoch))
            }
            Some(_) => ("member", "answers".into()),
        };
        let object = json!({
            "name": name.to_string(), "replica": id.0, "address": address, "state": state,
            "answers": answer.is_some(), "epoch": group.epoch, "waits_for": texts(&waits_for),
        });
        if args.json { println!("{object}") } else { println!("{name} {address} {text}") }
    }
    Ok(())
}

/// Removes a member, and waits until a majority of the others knows it.
pub fn remove(args: &RemoveArgs) -> Result<(), CliError> {
    let config = config_with(&args.cluster.config, args.cluster.keys.as_ref())?;
    let wait = Duration::from_millis(args.cluster.timeout_ms);
    let survey = Survey::take(&config, wait)?;
    let name = find(&survey, &args.member)?;
    let is_gone = survey.group.name_of(name.id) != Some(name);
    if !is_gone {
        check(&survey, name, args)?;
    }
    let survey = Removal::new(name, args, &survey).finish(&config, survey, wait)?;
    let group = &survey.group;
    if args.cluster.json {
        let object = json!({
            "removed": name.to_string(), "already": is_gone, "epoch": group.epoch,
            "members": texts(&names(group)),
        });
        println!("{object}");
        return Ok(());
    }
    let outcome = if is_gone {
        "is no member any more"
    } else if args.lost {
        "is removed"
    } else {
        "has left"
    };
    println!("{name} {outcome}. The members are {}", texts(&names(group)).join(", "));
    let unconfirmed = survey.unconfirmed();
    if group.membership().is_lost(name.id) && !unconfirmed.is_empty() {
        println!("{name}: {}", closing(&unconfirmed));
    }
    Ok(())
}

/// Returns the present or former member with this name or address.
pub fn find(survey: &Survey, text: &str) -> Result<MemberName, CliError> {
    let group = &survey.group;
    let answers_there = names(group).into_iter().find(|name| survey.address_of(*name) == text);
    let named = text.parse().ok().filter(|name| group.has_had(*name));
    let former = group.places().find(|(_, member)| member.address == text);
    let former = former.map(|(id, member)| MemberName { id, generation: member.generation });
    group.find(text).or(answers_there).or(named).or(former).ok_or_else(|| {
        CliError::usage(format!("{text}: no such member. The members are {}", listed(survey)))
    })
}

/// Refuses a removal that cannot succeed, and asks before one that can lose data.
fn check(survey: &Survey, name: MemberName, args: &RemoveArgs) -> Result<(), CliError> {
    let address = survey.address_of(name);
    let refused =
        |reason: String| Err(CliError::new(1, format!("{name} is not removed: {reason}")));
    match (args.lost, survey.answer_of(name)) {
        (false, Some(_)) => Ok(()),
        (false, None) => refused(format!(
            "it does not answer at {address}. Start it, or add --lost if its data are gone"
        )),
        (true, Some(_)) => {
            refused(format!("it answers at {address}. Leave out --lost, and nothing is lost"))
        }
        (true, None) if 2 * answering(survey).len() <= survey.group.members().count() => {
            refused(format!(
                "no majority answers. The members are {}. Start them, or use `chinwag recover` if they are \
                 gone for good",
                listed(survey)
            ))
        }
        (true, None) => {
            eprintln!(
                "{name} does not answer at {address}. Updates that only {name} has are lost for good, even \
                 if it has acknowledged them, and sessions that have seen them get an error. Ordered updates \
                 are safe, and so are those that several replicas have acknowledged \
                 (`durability.ack_replicas`)."
            );
            confirm(&format!("Remove {name}?"), args.yes).or_else(|reason| refused(reason.into()))
        }
    }
}

/// Asks the operator to accept a loss of data, unless `is_accepted` already. Errors: the reason for a
/// refusal.
pub fn confirm(question: &str, is_accepted: bool) -> Result<(), &'static str> {
    if is_accepted {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        return Err("add --yes to accept this loss");
    }
    eprintln!("{question} [yes/no]");
    let mut answer = String::new();
    let is_read = io::stdin().read_line(&mut answer).is_ok();
    if is_read && ["y", "yes"].contains(&answer.trim()) {
        Ok(())
    } else {
        Err("the answer was not `yes`")
    }
}

/// The progress of one removal.
struct Removal {
    name: MemberName,
    /// It never changes, so that it has no effect after another operator's change.
    command: GroupCommand,
    began: Instant,
    wait: Duration,
    link: Option<Link>,
    /// The number of requests without a reply, which selects the next member to ask.
    unanswered: usize,
    /// Whether a member may have submitted the command, so that a later refusal proves nothing.
    may_be_submitted: bool,
    /// The last step about which the command has said that it waits for it.
    shown: String,
}

impl Removal {
    fn new(name: MemberName, args: &RemoveArgs, survey: &Survey) -> Self {
        let id = name.id;
        let action = if args.lost {
            GroupAction::RemoveLost { id }
        } else {
            GroupAction::Leave { id, replica_ts: Timestamp::zero(1) }
        };
        Self {
            name,
            command: GroupCommand { changes: survey.group.changes, action },
            began: Instant::now(),
            wait: Duration::from_secs(args.wait_s.into()),
            link: None,
            unanswered: 0,
            may_be_submitted: survey.answer_of(name).is_some_and(|own| own.is_leaving),
            shown: String::new(),
        }
    }

    /// Repeats the command until a survey shows its outcome, and returns this survey.
    fn finish(
        mut self,
        config: &Config,
        mut survey: Survey,
        wait: Duration,
    ) -> Result<Survey, CliError> {
        while let Some(step) = self.advance(&survey, wait)? {
            if self.began.elapsed() >= self.wait {
                let (code, outcome) = if self.may_be_submitted || !self.is_member(&survey.group) {
                    (3, "may still be removed")
                } else {
                    (1, "is not removed")
                };
                let name = self.name;
                let reason =
                    format!("{name} {outcome}: the command has waited for {step}. Repeat it");
                return Err(CliError::new(code, reason));
            }
            if self.began.elapsed() >= QUIET_FOR && self.shown != step {
                eprintln!("waits for {step}");
                self.shown = step;
            }
            thread::sleep(CHECK_INTERVAL);
            // The replicas that answer now can be behind those that answered before.
            let next = survey.repeat(config, wait).ok();
            survey = next.filter(|next| next.group.epoch >= survey.group.epoch).unwrap_or(survey);
        }
        Ok(survey)
    }

    /// Sends the command if it is still needed. Returns the step to wait for, or `None` after the last one.
    fn advance(&mut self, survey: &Survey, wait: Duration) -> Result<Option<String>, CliError> {
        let Self { name, .. } = *self;
        let group = &survey.group;
        if !self.is_member(group) {
            // The operator may delete the directory next, and the others must not depend on it.
            let behind = survey.unconfirmed();
            let is_known = 2 * behind.len() < group.members().count();
            let behind = texts(&behind).join(", ");
            return Ok((!is_known).then(|| format!("a majority to confirm the removal: {behind}")));
        }
        if group.changes != self.command.changes {
            return Err(self.refusal(ChangeRefusal::Changed, survey));
        }
        let reply = self.submit(survey, wait)?;
        self.unanswered += usize::from(reply.is_none());
        let vote = format!("a majority of the members to vote on the removal of {name}");
        let Some(GroupReply::Refused(objection)) = reply else {
            self.may_be_submitted = true;
            return Ok(Some(vote));
        };
        let has_majority = 2 * answering(survey).len() > group.members().count();
        let may_pass = match objection {
            // The next survey shows whose change it was.
            ChangeRefusal::Changed => return Ok(Some(vote)),
            ChangeRefusal::NotLost => self.began.elapsed() < MEMBERS_NOTICE_WITHIN,
            ChangeRefusal::NoMajority => {
                let remaining = answering(survey).into_iter().filter(|other| *other != name);
                has_majority
                    && 2 * remaining.count() >= group.members().count()
                    && self.began.elapsed() < MEMBERS_NOTICE_WITHIN
            }
            ChangeRefusal::NoMember
            | ChangeRefusal::LastMember
            | ChangeRefusal::NoFreeEntry
            | ChangeRefusal::HasMajority
            | ChangeRefusal::OtherSurvivors
            | ChangeRefusal::InUse(_)
            | ChangeRefusal::TooFew(_) => false,
        };
        if may_pass || self.may_be_submitted {
            return Ok(Some(format!("the members, because {objection}")));
        }
        Err(self.refusal(objection, survey))
    }

    /// Sends the command to a member that can submit it, and returns the reply if one arrives within `wait`.
    fn submit(&mut self, survey: &Survey, wait: Duration) -> Result<Option<GroupReply>, CliError> {
        let is_leave = matches!(self.command.action, GroupAction::Leave { .. });
        let mut able = answering(survey);
        able.retain(|name| (*name == self.name) == is_leave);
        let to = able.get(self.unanswered % able.len().max(1));
        let Some(address) = to.and_then(|to| lookup(survey.address_of(*to))) else {
            return Ok(None);
        };
        let link = match self.link.take().filter(|link| link.reaches(address)) {
            Some(link) => link,
            None => Link::open(&survey.settings, address).map_err(|error| {
                CliError::usage(format!("cannot ask for a change of the members: {error}"))
            })?,
        };
        Ok(self.link.insert(link).ask(address, GroupRequest::Submit(self.command.clone()), wait))
    }

    fn is_member(&self, group: &Group) -> bool {
        group.name_of(self.name.id) == Some(self.name)
    }

    fn refusal(&self, objection: ChangeRefusal, survey: &Survey) -> CliError {
        let name = self.name;
        let members = listed(survey);
        CliError::new(
            1,
            format!("{name} is not removed, because {objection}. The members are {members}"),
        )
    }
}

/// A socket with the key of the replicas.
pub struct Link {
    transport: ReplicaTransport,
    codec: Codec,
}

impl Link {
    pub fn open(settings: &Config, to: SocketAddr) -> io::Result<Self> {
        let own: IpAddr = match to.ip() {
            ip if ip.is_loopback() => ip,
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let options = replica_options(settings, ReplicaId::READER)?;
        let transport = ReplicaTransport::bind((own, 0).into(), options)?;
        // The messages are the same for every service, so any one will do.
        Ok(Self { transport, codec: settings.codec(ServiceTable::of::<Counter>()) })
    }

    fn reaches(&self, to: SocketAddr) -> bool {
        let own = self.transport.address();
        own.is_ipv6() == to.is_ipv6() && own.ip().is_loopback() == to.ip().is_loopback()
    }

    pub fn ask(
        &mut self,
        to: SocketAddr,
        request: GroupRequest,
        wait: Duration,
    ) -> Option<GroupReply> {
        let request = Packet::GroupRequest(request);
        let bytes = self.codec.encode(Sender::Replica(ReplicaId::READER), &request);
        self.transport.send(to.into(), bytes.expect("the request is short")).ok()?;
        let deadline = Instant::now() + wait;
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            if let Ok(Some((_, bytes))) = self.transport.receive(left)
                && let Ok((_, Packet::GroupReply(reply))) = self.codec.decode(&bytes)
            {
                return Some(reply);
            }
        }
        None
    }
}

/// Explains why the entry of a lost member is still open.
fn closing(waits_for: &[MemberName]) -> String {
    match waits_for {
        [] => "the members are closing its entry".into(),
        names => format!("its entry stays open until {} confirms this", texts(names).join(" and ")),
    }
}

pub fn names(group: &Group) -> Vec<MemberName> {
    group.members().map(|(name, _)| name).collect()
}

pub fn answering(survey: &Survey) -> Vec<MemberName> {
    names(&survey.group).into_iter().filter(|name| survey.answer_of(*name).is_some()).collect()
}

pub fn texts(names: &[MemberName]) -> Vec<String> {
    names.iter().map(MemberName::to_string).collect()
}

/// Returns `rm0 at a:7400, rm1 at b:7400 (does not answer)`.
pub fn listed(survey: &Survey) -> String {
    let entry = |name: MemberName| {
        let silence = if survey.answer_of(name).is_some() { "" } else { " (does not answer)" };
        format!("{name} at {}{silence}", survey.address_of(name))
    };
    names(&survey.group).into_iter().map(entry).collect::<Vec<_>>().join(", ")
}
