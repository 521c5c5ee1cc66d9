//! Parses the lines of a scenario into commands.

use chinwag_catalogue::{application::Tag, model::ServiceKind};
use chinwag_proto::Timestamp;

/// Maximum number of replicas in a scenario, and of copies of an update.
pub const REPLICAS_MAX: u16 = 8;

/// Maximum number of clients in a scenario.
pub const CLIENTS_MAX: usize = 8;

/// A command of a scenario.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// The number of replicas.
    Replicas(u16),
    /// One log record fills a message.
    Fragments,
    /// Replicas request missing updates.
    Pulls,
    /// Gossip carries timestamp tables.
    Relays,
    /// Each replica gossips to the next only.
    Ring,
    /// Adds a gossip link. Replicas then send gossip only along the listed links.
    Link(u16, u16),
    /// Replicas send gossip only when a peer asks for it.
    NoLinks,
    /// The number of updates after which gossip is sent at once.
    Batch(u32),
    /// The service.
    Service(ServiceKind),
    /// Enables the seeded bug with this name.
    Bug(String),
    /// Checks only this property.
    Claim(String),
    /// A client, its preferred replica, the number of copies of its updates, and the updates that it claims
    /// to have seen.
    Client {
        /// The name of the client.
        name: String,
        /// The preferred replica, or `None` if any replica may take the requests.
        home: Option<u16>,
        /// To how many replicas each update goes.
        copies: u16,
        /// The updates that the client claims to have seen. This is only non-zero for a malicious client.
        claims: Option<Timestamp>,
    },
    /// A client asks for something.
    Ask {
        /// The client.
        client: String,
        /// The request.
        asked: ClientRequest,
        /// The replica that the client uses from now on.
        via: Option<u16>,
        /// Is the exchange over before the next command? Otherwise the request stays in flight.
        whole: bool,
    },
    /// The unanswered requests of a client time out.
    Retry {
        /// The client.
        client: String,
        /// Limits the timeout to the request with this number.
        number: Option<u64>,
        /// The replica that the client tries next.
        via: Option<u16>,
    },
    /// The client restarts without its state.
    Restart(String),
    /// The gossip timer fires.
    Gossip {
        /// The sender.
        from: u16,
        /// The receiver.
        to: u16,
        /// Whether the gossip arrives before the next command.
        whole: bool,
    },
    /// The timer of the vote on ordered updates fires at this replica.
    Vote(u16),
    /// Messages in flight arrive.
    Deliver(MessageSelector),
    /// Messages in flight are lost.
    Drop(MessageSelector),
    /// Delivers all messages, and the replies to them.
    DeliverAll,
    /// Everything in flight is lost.
    DropAll,
    /// A replica stops.
    Halt(u16),
    /// A replica that had stopped starts again from its disk.
    Start(u16),
    /// A replica stops and restarts at once.
    Crash(u16),
    /// Copies the disk of a replica.
    BackUp(u16),
    /// The replica stops, and starts from that copy.
    Restore(u16),
    /// The state of a replica or client.
    Show(String),
    /// The messages in flight.
    InFlight,
    /// Ends the faults: delivers all messages and fires all timers until the cluster is idle.
    Settle {
        /// Whether clients wait for replies instead of repeating requests.
        patiently: bool,
    },
}

/// A request of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientRequest {
    /// An update.
    Update(Tag),
    /// An update that does not depend on requests in progress.
    Independent(Tag),
    /// A query.
    Query,
    /// A message with the client's timestamp to another client.
    Tell(String),
    /// A wait for a message from another client.
    Wait,
}

/// A message in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageSelector {
    /// The kind.
    pub kind: Kind,
    /// The sender.
    pub from: String,
    /// The receiver.
    pub to: String,
    /// Selects among several matching messages.
    pub which: Selector,
    /// Does a copy stay in flight?
    pub again: bool,
}

impl MessageSelector {
    /// Returns the text in the scenario language.
    pub fn written(&self) -> String {
        let which = match self.which {
            Selector::Oldest => String::new(),
            Selector::Newest => "newest ".into(),
            Selector::After(1) => "2nd ".into(),
            Selector::After(2) => "3rd ".into(),
            Selector::After(others) => format!("{}th ", others + 1),
        };
        let kind = self.kind.word();
        let again = if self.again { " again" } else { "" };
        format!("{which}{kind} {} -> {}{again}", self.from, self.to)
    }
}

/// A kind of message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An update on its way to a replica.
    Update,
    /// A query on its way to a replica.
    Query,
    /// A reply to a client.
    Reply,
    /// Gossip.
    Gossip,
    /// A request for gossip.
    Pull,
    /// A message between clients.
    Tell,
    /// A step of the vote on ordered updates.
    Vote,
}

impl Kind {
    const ALL: [Self; 7] =
        [Self::Update, Self::Query, Self::Reply, Self::Gossip, Self::Pull, Self::Tell, Self::Vote];

    fn word(self) -> &'static str {
        match self {
            Self::Update => "update",
            Self::Query => "query",
            Self::Reply => "reply",
            Self::Gossip => "gossip",
            Self::Pull => "pull",
            Self::Vote => "vote",
            Self::Tell => "tell",
        }
    }
}

/// Which of several messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selector {
    /// The one that was sent first.
    Oldest,
    /// The one that was sent last.
    Newest,
    /// The message after this number of others.
    After(usize),
}

/// The syntax of a line, for errors.
const USAGE: &str = "see models/scenarios/README.md for the commands";

impl Command {
    /// Reads a line.
    pub fn read(line: &str) -> Result<Self, String> {
        let words: Vec<_> = line.split_whitespace().collect();
        let command = match words[..] {
            ["replicas", n] => Self::Replicas(some(n, "replica")?),
            ["fragments"] => Self::Fragments,
            ["pulls"] => Self::Pulls,
            ["relays"] => Self::Relays,
            ["ring"] => Self::Ring,
            ["no", "links"] => Self::NoLinks,
            ["link", from, "->", to] => Self::Link(number(from)?, number(to)?),
            ["batch", n] => Self::Batch(number(n)?.into()),
            ["service", "bank", letters] => Self::Service(bank(letters)?),
            ["service", name] => Self::Service(service(name)?),
            ["bug", ref name @ ..] => Self::Bug(name.join(" ")),
            ["claim", ref property_name @ ..] => Self::Claim(property_name.join(" ")),
            ["client", name, "at", "any", ref rest @ ..] => client(name, None, rest)?,
            ["client", name, "at", home, ref rest @ ..] => client(name, Some(number(home)?), rest)?,
            ["retry", request] => retry(request, None)?,
            ["retry", request, "via", via] => retry(request, Some(number(via)?))?,
            ["restart", client] => Self::Restart(client.into()),
            ["gossip", from, "->", to] => gossip(from, to, true)?,
            ["send", "gossip", from, "->", to] => gossip(from, to, false)?,
            ["deliver", "all"] => Self::DeliverAll,
            ["drop", "all"] => Self::DropAll,
            ["deliver", ref rest @ ..] => Self::Deliver(pick(rest)?),
            ["drop", ref rest @ ..] => Self::Drop(pick(rest)?),
            ["vote", n] => Self::Vote(number(n)?),
            ["stop", n] => Self::Halt(number(n)?),
            ["start", n] => Self::Start(number(n)?),
            ["crash", n] => Self::Crash(number(n)?),
            ["backup", n] => Self::BackUp(number(n)?),
            ["restore", n] => Self::Restore(number(n)?),
            ["show", node] => Self::Show(node.into()),
            ["in", "flight"] => Self::InFlight,
            ["settle"] => Self::Settle { patiently: false },
            ["settle", "patiently"] => Self::Settle { patiently: true },
            [client, "sends", ref rest @ ..] => ask(client, rest, false)?,
            [client, ref rest @ ..] => ask(client, rest, true)?,
            [] => return Err(USAGE.into()),
        };
        Ok(command)
    }
}

fn number(word: &str) -> Result<u16, String> {
    let number = word.trim_start_matches("rm").parse();
    let fits = number.ok().filter(|n| *n <= REPLICAS_MAX);
    fits.ok_or(format!("{word:?} is not a number from 0 to {REPLICAS_MAX}"))
}

/// Reads a number from 1 on.
fn some(word: &str, what: &str) -> Result<u16, String> {
    match number(word)? {
        0 => Err(format!("at least one {what} is required")),
        number => Ok(number),
    }
}

fn service(name: &str) -> Result<ServiceKind, String> {
    Ok(match name {
        "transcript" => ServiceKind::Transcript,
        "counter" => ServiceKind::Counter,
        "set" => ServiceKind::Set,
        "registers" => ServiceKind::Registers,
        "board" => ServiceKind::Board,
        "bank" => ServiceKind::Bank("dww"),
        "bank-naive" => ServiceKind::NaiveBank,
        _ => {
            return Err(
                "the services are transcript, counter, set, registers, board, bank, bank-naive"
                    .into(),
            );
        }
    })
}

fn bank(letters: &str) -> Result<ServiceKind, String> {
    match letters.chars().find(|letter| !"dwi".contains(*letter)) {
        Some(other) => Err(format!("{other:?} is not d (deposit), w (withdrawal) or i (interest)")),
        None => Ok(ServiceKind::Bank(letters.to_owned().leak())),
    }
}

/// Parses a retry: `c1` means all unanswered requests of this client, and `c1#0` means one request.
fn retry(request: &str, via: Option<u16>) -> Result<Command, String> {
    let Some((client, number)) = request.split_once('#') else {
        return Ok(Command::Retry { client: request.into(), number: None, via });
    };
    let number = number.parse();
    let number = number.map_err(|_| format!("{request:?} is not a request like `c1#0`"))?;
    Ok(Command::Retry { client: client.into(), number: Some(number), via })
}

fn client(name: &str, home: Option<u16>, rest: &[&str]) -> Result<Command, String> {
    let mut copies = 1;
    let mut claims = None;
    for pair in rest.chunks(2) {
        match *pair {
            ["copies", n] => copies = some(n, "copy of each update")?,
            ["claims", ts] => claims = Some(timestamp(ts)?),
            _ => return Err("only `copies N` or `claims [1,0]` can follow the replica".into()),
        }
    }
    Ok(Command::Client { name: name.into(), home, copies, claims })
}

fn timestamp(word: &str) -> Result<Timestamp, String> {
    let inner = word.strip_prefix('[').and_then(|w| w.strip_suffix(']'));
    let entries = inner.map(|inner| inner.split(',').map(str::parse).collect());
    match entries {
        Some(Ok(entries)) => Ok(Timestamp::from_iter::<Vec<u64>>(entries)),
        _ => Err(format!("{word:?} is not a timestamp like [1,0]")),
    }
}

fn gossip(from: &str, to: &str, whole: bool) -> Result<Command, String> {
    Ok(Command::Gossip { from: number(from)?, to: number(to)?, whole })
}

fn pick(words: &[&str]) -> Result<MessageSelector, String> {
    let (which, words) = match words {
        ["newest", rest @ ..] => (Selector::Newest, rest),
        [word, rest @ ..] if nth(word).is_some() => {
            (nth(word).map_or(Selector::Oldest, Selector::After), rest)
        }
        rest => (Selector::Oldest, rest),
    };
    let (again, words) = match words {
        [rest @ .., "again"] => (true, rest),
        rest => (false, rest),
    };
    let [kind, from, "->", to] = *words else {
        return Err(
            "name a message: `deliver update c1 -> 0`, `deliver newest gossip 0 -> 1`".into()
        );
    };
    let known = Kind::ALL.into_iter().find(|known| known.word() == kind);
    let kind =
        known.ok_or("the message kinds are update, query, reply, gossip, pull, tell, vote")?;
    Ok(MessageSelector { kind, from: from.into(), to: to.into(), which, again })
}

/// Parses an ordinal such as `2nd` into an index from 0.
fn nth(word: &str) -> Option<usize> {
    let endings = ["st", "nd", "rd", "th"];
    let digits = endings.iter().find_map(|ending| word.strip_suffix(ending))?;
    digits.parse::<usize>().ok()?.checked_sub(1)
}

fn ask(client: &str, words: &[&str], whole: bool) -> Result<Command, String> {
    let (via, words) = match words {
        [rest @ .., "via", via] => (Some(number(via)?), rest),
        rest => (None, rest),
    };
    let asked = match *words {
        ["update", name] => ClientRequest::Update(tag(name)?),
        ["independent", name] => ClientRequest::Independent(tag(name)?),
        ["query"] => ClientRequest::Query,
        ["waits"] if whole => ClientRequest::Wait,
        ["tell", other] => ClientRequest::Tell(other.into()),
        _ => return Err(USAGE.into()),
    };
    Ok(Command::Ask { client: client.into(), asked, via, whole })
}

fn tag(name: &str) -> Result<Tag, String> {
    match name.as_bytes() {
        [letter @ b'a'..=b'z'] => Ok(letter - b'a'),
        _ => Err(format!("{name:?} is not the name of an update: a letter from a to z")),
    }
}
