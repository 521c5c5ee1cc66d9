//! Runs one of the checked actors as a process of its own, over UDP, with `stateright::actor::spawn`.
//!
//! As in the lecture note, a *replica manager* (`rm0`) is a replica, and a *front end* (`fe0`) is a client.

use crate::{Exit, Result, state_file::StateFile};
use chinwag_models::{Checked, script};
use chinwag_proto::{
    Effects, Event, Message, Sender,
    actor::{ActorState, GossipActor, Line, Role, Sortable},
    causal::{FrontEnd, FrontEndState, LogRecord, ReplicaId, Routing, Timestamp},
    membership::MEMBERS_MAX,
    node::{DurableState, Handlers, Input, ReplicaNode, ReplicaState, Steps},
    service::{self, Datum},
    storage::encoding,
};
use clap::{Args, value_parser};
use serde::{Deserialize, Serialize};
use stateright::actor::Id;
use std::{
    io::{self, Write},
    mem,
    net::{SocketAddrV4, UdpSocket},
    path::PathBuf,
    process,
    sync::Arc,
    thread,
    time::{Duration, SystemTime},
};

/// Maximum size of a datagram over IPv4, in bytes.
const DATAGRAM_BYTES_MAX: usize = 65_507;

/// Maximum size of an operation, and of the records in one fragment of gossip, in bytes. The rest of a
/// datagram is for the timestamps.
const PAYLOAD_BYTES_MAX: usize = 60_000;

#[derive(Args)]
pub struct Options {
    /// A replica manager, such as rm0, or a front end, such as fe0
    actor: String,
    /// The requests of a front end; a suffix such as @rm2 names the replica to try first
    requests: Vec<String>,
    /// Let this replica refuse updates, so that it gets them only by gossip
    #[arg(long)]
    read_only: bool,
    /// The number of replicas
    #[arg(long, default_value_t = 3, value_name = "N")]
    #[arg(value_parser = value_parser!(u16).range(1..=MEMBERS_MAX as i64))]
    replicas: u16,
    /// The addresses of all replicas, and then of all front ends
    #[arg(
        long,
        value_name = "IP:PORT",
        value_delimiter = ',',
        default_value = "127.0.0.1:3010,127.0.0.1:3011,127.0.0.1:3012,127.0.0.1:3013,127.0.0.1:3014"
    )]
    addresses: Vec<SocketAddrV4>,
    /// The directory in which replicas keep their data, and front ends their timestamps
    #[arg(long, default_value = "chinwag-actors")]
    dir: PathBuf,
    /// How long a front end waits for all of its responses
    #[arg(long, default_value_t = 30, value_name = "SECONDS")]
    timeout: u64,
}

/// The state that a front end keeps between commands.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Session {
    seen: Timestamp,
    /// Distinguishes the requests of this process from those of the front end's earlier processes.
    incarnation: u128,
}

/// Runs a replica until it is stopped, or a front end until it has all responses.
pub fn spawn<S: Checked>(options: &Options) -> Result<Exit> {
    let index = options.index()?;
    let address = options.addresses[index];

    // Bind the address first to give a helpful error, because stateright would panic. While we hold the
    // socket, no second process for this actor can touch its state file.
    let reserved = UdpSocket::bind(address).map_err(|error| {
        format!(
            "cannot listen on {address}: {error}. Is {} running already? Otherwise try --addresses",
            options.actor
        )
    })?;
    let actor = options.load_actor::<S>(index)?;
    drop(reserved);

    if let Role::Client { .. } = actor.role {
        give_up_after(Duration::from_secs(options.timeout));
    }

    // This returns only after a panic, whose message has been printed.
    let _ = stateright::actor::spawn(
        encode_datagram,
        |bytes| encoding::decode::<S, _>(bytes).map_err(|error| error.to_string()),
        |_| unreachable!("the actor does not use stateright's storage"),
        |_| Err("nothing is stored".into()),
        vec![(address, actor)],
    );
    Err(format!("{} has stopped", options.actor).into())
}

/// Encodes a message. Stateright would drop one that it cannot send without a word, so this prints the
/// reason.
fn encode_datagram<S: Checked>(message: &Sortable<S>) -> std::result::Result<Vec<u8>, String> {
    let reason = match encoding::encode::<S, _>(message) {
        Ok(bytes) if bytes.len() <= DATAGRAM_BYTES_MAX => return Ok(bytes),
        Ok(bytes) => {
            format!("it has {} bytes, and a datagram holds {DATAGRAM_BYTES_MAX}", bytes.len())
        }
        Err(error) => error.to_string(),
    };
    eprintln!("error: cannot send the {}: {reason}", message.0.kind());
    Err(reason)
}

/// Ends the process with [`Exit::Unknown`] if it is still running after `timeout`.
fn give_up_after(timeout: Duration) {
    thread::spawn(move || {
        thread::sleep(timeout);
        eprintln!(
            "error: a response is missing, so the outcome of that request is unknown. Are the replicas \
             running, and from this program? A read needs one that has all the updates which this front \
             end has seen."
        );
        process::exit(Exit::Unknown as i32);
    });
}

impl Options {
    /// Validates `--addresses`, and returns the index of this actor's address.
    fn index(&self) -> Result<usize> {
        let replicas = usize::from(self.replicas);
        if self.addresses.len() <= replicas {
            return Err(format!(
                "--addresses needs {replicas} for the replicas, and one for each front end"
            )
            .into());
        }
        for (index, address) in self.addresses.iter().enumerate() {
            if address.port() == 0 || self.addresses[..index].contains(address) {
                return Err(format!("--addresses: {address} has no port, or occurs twice").into());
            }
        }

        let managers = (0..replicas).map(|number| format!("rm{number}"));
        let front_ends = (0..self.addresses.len() - replicas).map(|number| format!("fe{number}"));
        let names: Vec<_> = managers.chain(front_ends).collect();
        names.iter().position(|name| *name == self.actor).ok_or_else(|| {
            format!("there is no actor `{}`: choose one of {}", self.actor, names.join(", ")).into()
        })
    }

    /// Returns the actor, with the state that its previous process has left.
    fn load_actor<S: Checked>(&self, index: usize) -> Result<GossipActor<S>> {
        let (replicas, clients) = self.addresses.split_at(self.replicas.into());
        let file = StateFile::<S>::new(&self.dir, &self.actor);

        let mut actor =
            GossipActor::cluster(self.replicas, vec![Vec::new(); clients.len()]).swap_remove(index);
        actor.addresses = self.addresses.iter().copied().map(Id::from).collect();
        actor.steps = Arc::new(ProcessSteps { name: self.actor.clone(), file: file.clone() });
        actor.uses_storage = false;

        match &mut actor.role {
            Role::Replica { .. } if !self.requests.is_empty() => {
                return Err("only a front end, such as fe0, makes requests".into());
            }
            Role::Replica { node, initial } => {
                node.is_read_only = self.read_only;
                *initial = Arc::new(file.load(replicas, &**initial)?);
            }
            Role::Client { .. } if self.read_only => {
                return Err("only a replica, such as rm2, can be --read-only".into());
            }
            Role::Client { front_end, seen, script } => {
                *script = self.script()?;

                // Each process numbers its requests from zero, so it needs a higher incarnation than all
                // before it. The clock provides one even if the files of the front end were deleted.
                let mut session =
                    file.load(replicas, &Session { seen: seen.clone(), incarnation: 0 })?;
                let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
                session.incarnation = now_ms.max(session.incarnation + 1);
                file.save(&session)?;

                *seen = session.seen;
                front_end.incarnation = session.incarnation;
                front_end.routing = Routing::Home(ReplicaId(front_end.id.0 as u16 % self.replicas));
            }
        }
        Ok(actor)
    }

    fn script<S: Checked>(&self) -> Result<Vec<Line<S>>> {
        let last = self.replicas - 1;
        let usage = format!(
            "The requests are {}. Append @rm0 to @rm{last} to choose a replica",
            S::REQUESTS
        );

        let mut script = Vec::new();
        for word in self.requests.iter().flat_map(|text| text.split_whitespace()) {
            let line = script::parse::<S>(word, self.replicas);
            if let Some(Line::Restart) = line {
                return Err(
                    "each command is a restart already, so use two commands in place of `restart`"
                        .into(),
                );
            }

            let line = line.filter(script::is_request);
            let line = line.ok_or_else(|| format!("`{word}` is not a request. {usage}"))?;

            if let Some(op) = script::written(&line) {
                validate::<S>(word, op)?;
            }
            script.push(line);
        }

        if script.is_empty() {
            return Err(format!("a front end needs requests. {usage}").into());
        }
        Ok(script)
    }
}

/// Refuses an update that the front end would go on trying in vain, or that gossip could not pass on.
fn validate<S: Checked>(word: &str, op: &S::Op) -> Result<()> {
    service::validate::<S>(op)
        .map_err(|reason| format!("the service refuses `{word}`: {reason}"))?;

    let bytes = encoding::size::<S, _>(op)?;
    if bytes > PAYLOAD_BYTES_MAX {
        return Err(format!(
            "an update has {bytes} bytes, and the limit over UDP is {PAYLOAD_BYTES_MAX}"
        )
        .into());
    }
    Ok(())
}

/// Divides the gossip of a step into fragments that fit into a datagram each.
fn fit_into_datagrams<S: Checked>(fx: &mut Effects<S>) {
    for (to, message) in mem::take(&mut fx.sends) {
        let Message::Gossip(gossip) = message else {
            fx.sends.push((to, message));
            continue;
        };

        // `encode_datagram` reports a record that cannot be encoded.
        let bytes = |record: &LogRecord<S>| encoding::size::<S, _>(record).unwrap_or(0);
        let fragments = gossip.fragments(PAYLOAD_BYTES_MAX, bytes);
        fx.sends.extend(fragments.into_iter().map(|fragment| (to, Message::Gossip(fragment))));
    }
}

/// Wraps the protocol's handlers, so that each step is saved and printed before its messages are sent.
///
/// Stateright has no way to stop an actor, so these steps also end the process.
struct ProcessSteps<S> {
    name: String,
    file: StateFile<S>,
}

impl<S: Checked> ProcessSteps<S> {
    fn save(&self, state: &impl Datum) {
        if let Err(error) = self.file.save(state) {
            eprintln!("error: {error}. The outcome of the last request is unknown");
            process::exit(Exit::Unknown as i32);
        }
    }

    fn print_input(&self, input: &Input<S>) {
        match input {
            Input::Message(Sender::Replica(from), message) => {
                self.print(&format!(" <- {from:?}: {message:?}"))
            }
            Input::Message(Sender::FrontEnd(from), message) => {
                self.print(&format!(" <- {from:?}: {message:?}"))
            }
            _ => {}
        }
    }

    fn print_state(&self, state: &ReplicaState<S>) {
        self.print(&format!(": {:?}", ActorState::Replica(state.clone())));
    }

    fn print(&self, text: &str) {
        // An actor keeps working if nobody reads its output.
        let _ = writeln!(io::stdout(), "{}{text}", self.name);
    }
}

impl<S: Checked> Steps<S> for ProcessSteps<S> {
    fn start(
        &self,
        node: &ReplicaNode,
        saved: DurableState<S>,
        fx: &mut Effects<S>,
    ) -> ReplicaState<S> {
        let state = Handlers.start(node, saved, fx);
        self.print_state(&state);
        state
    }

    fn replica(
        &self,
        node: &ReplicaNode,
        state: &mut ReplicaState<S>,
        input: Input<S>,
    ) -> Effects<S> {
        self.print_input(&input);
        let mut fx = Handlers.replica(node, state, input);
        fit_into_datagrams(&mut fx);

        if !fx.journal.is_empty() {
            self.save(&state.durable);
            self.print_state(state);
        }
        if fx.events.iter().any(|event| matches!(event, Event::StateLost { .. })) {
            eprintln!(
                "error: this replica has lost updates that others have seen. Stop all actors, and delete \
                 their directories to start anew"
            );
            process::exit(Exit::Error as i32);
        }
        fx
    }

    fn client(
        &self,
        front_end: &FrontEnd,
        state: &mut FrontEndState<S>,
        input: Input<S>,
    ) -> Effects<S> {
        let seen_before = state.ts.clone();
        let fx = Handlers.client(front_end, state, input.clone());

        // Save the session before printing a response, so that the next command depends on everything that
        // the user has seen. The front end ignores a late answer, so that is not printed at all.
        if state.ts != seen_before {
            self.save(&Session { seen: state.ts.clone(), incarnation: front_end.incarnation });
        }
        match input {
            Input::Timer(_) => self.print(&format!(": no response, trying {:?}", state.contact)),
            Input::Message(_, Message::QueryReply { .. }) if fx.events.is_empty() => {}
            _ => self.print_input(&input),
        }

        if state.in_flight.is_empty() && state.outbox.is_empty() {
            process::exit(Exit::Passed as i32);
        }
        fx
    }
}
