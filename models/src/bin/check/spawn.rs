//! Runs one of the checked actors as a process of its own, over UDP, with `stateright::actor::spawn`.

use crate::{CliError, CommandResult, Exit, cli::SpawnArgs, progress};
use chinwag_models::actors::Line;
use chinwag_proto::{
    Effects, Event, FrontEnd, FrontEndState, Handlers, Input, ManagerState, Replica,
    ReplicaManager, Sender, Steps,
    actor::{ActorState, GossipActor, Role, Stored},
};
use chinwag_models::Transcript;
use stateright::actor::Id;
use std::{
    env,
    error::Error,
    fs,
    net::{SocketAddrV4, UdpSocket},
    sync::{Arc, mpsc},
    thread,
    time::{Duration, SystemTime},
};

/// How long a front end waits for all of its responses, unless `--timeout` is given.
const PATIENCE: Duration = Duration::from_secs(30);

/// Runs a replica until it is stopped, or a front end until it has all responses.
pub fn spawn(args: &SpawnArgs, timeout: Option<f64>) -> CommandResult {
    let replicas = usize::from(args.replicas);
    let script: Vec<_> =
        args.requests.iter().map(|word| request(word, args.replicas)).collect::<Result<_, _>>()?;
    let index = index_of(args)?;
    match (index < replicas, script.is_empty()) {
        (true, false) => {
            return Err(CliError("only a front end, such as fe0, makes requests".into()));
        }
        (false, true) => {
            return Err(CliError(
                "a front end needs requests, such as write:7@rm0 read@rm2".into(),
            ));
        }
        _ => {}
    }
    let address = args.addresses[index];
    // Stateright would only panic.
    UdpSocket::bind(address).map_err(|error| {
        CliError(format!("cannot listen on {address}: {error}; try --addresses"))
    })?;

    let scripts =
        vec![script.iter().map(|line| line.scripted()).collect(); args.addresses.len() - replicas];
    let mut actor = GossipActor::<Transcript>::cluster(args.replicas, scripts).swap_remove(index);
    actor.addresses = args.addresses.iter().copied().map(Id::from).collect();
    let (finish, finished) = mpsc::channel();
    actor.steps = Arc::new(Printed { name: args.actor.clone(), finish: finish.clone() });
    if let Role::Client { front_end, retries, .. } = &mut actor.role {
        // Replicas would take the requests of an earlier process with this name for repetitions.
        front_end.incarnation = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        *retries = None;
    } else {
        enter_directory(args, address)?;
    }

    progress::end_on_interrupt();
    thread::spawn(move || {
        let actors = vec![(address, actor)];
        let _ = stateright::actor::spawn(
            postcard::to_allocvec,
            |bytes| postcard::from_bytes(bytes),
            postcard::to_allocvec,
            |bytes| postcard::from_bytes(bytes),
            actors,
        );
        let _ = finish.send(Err(format!("the actor has stopped: {}", crate::runner::last_panic())));
    });
    let patience =
        timeout.map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX));
    let patience = patience.unwrap_or(if script.is_empty() { Duration::MAX } else { PATIENCE });
    match finished.recv_timeout(patience) {
        Ok(Ok(())) => Ok(Exit::AsExpected),
        Ok(Err(reason)) => Err(CliError(reason)),
        Err(_) if script.is_empty() => Ok(Exit::AsExpected),
        Err(_) => {
            eprintln!(
                "a response is missing, so the outcome of that request is unknown. Are all replicas running?"
            );
            Ok(Exit::CutOff)
        }
    }
}

/// Returns the place of the actor in the list of addresses.
fn index_of(args: &SpawnArgs) -> Result<usize, CliError> {
    let replicas = usize::from(args.replicas);
    if args.addresses.len() <= replicas {
        return Err(CliError(format!(
            "--addresses needs {replicas} addresses for the replicas, and one for each front end"
        )));
    }
    for (place, address) in args.addresses.iter().enumerate() {
        if address.port() == 0 || args.addresses[..place].contains(address) {
            return Err(CliError(format!("--addresses: {address} has no port, or occurs twice")));
        }
    }
    let name = |index: usize| match index.checked_sub(replicas) {
        None => format!("rm{index}"),
        Some(client) => format!("fe{client}"),
    };
    let names: Vec<_> = (0..args.addresses.len()).map(name).collect();
    let unknown = || {
        CliError(format!("there is no actor `{}`: choose one of {}", args.actor, names.join(", ")))
    };
    names.iter().position(|name| *name == args.actor).ok_or_else(unknown)
}

/// Reads `write:7@rm0` or `read@rm2`.
fn request(word: &str, replicas: u16) -> Result<Line, CliError> {
    let read = || {
        let (what, at) = word.split_once("@rm")?;
        let at = Some(at.parse().ok().filter(|at| *at < replicas)?);
        if what == "read" {
            return Some(Line::Read(at));
        }
        Some(Line::Write(what.strip_prefix("write:")?.parse().ok()?, at))
    };
    read().ok_or_else(|| {
        CliError(format!(
            "`{word}` is no request: use read@rmI or write:N@rmI, with I below {replicas} and N from 0 to 255"
        ))
    })
}

/// Enters the directory in which stateright keeps the file of a replica. Stateright would replace a missing
/// or damaged file by an empty replica, which then gives new updates the numbers of old ones.
fn enter_directory(args: &SpawnArgs, address: SocketAddrV4) -> Result<(), CliError> {
    let dir = args.dir.display();
    let entered = fs::create_dir_all(&args.dir).and_then(|()| env::set_current_dir(&args.dir));
    entered.map_err(|error| CliError(format!("--dir {dir}: {error}")))?;
    let file = format!("{address}.storage");
    check_file(args, &file).map_err(|error| {
        CliError(format!(
            "cannot use {dir}/{file}: {error}. Stop all replicas, and delete {dir} to start anew"
        ))
    })
}

/// Creates the file of a replica at its first start, and checks it. A second file records that the replica
/// has run, and with which peers.
fn check_file(args: &SpawnArgs, file: &str) -> Result<(), Box<dyn Error>> {
    let replicas = usize::from(args.replicas);
    let peers_file = format!("{}.peers", args.actor);
    let peers = format!("{:?}", &args.addresses[..replicas]);
    if !fs::exists(&peers_file)? && !fs::exists(file)? {
        let empty = Stored::<Transcript>(Arc::new(Replica::empty(replicas)));
        fs::write(file, postcard::to_allocvec(&empty)?)?;
        fs::write(&peers_file, &peers)?;
    }
    if fs::read_to_string(&peers_file).ok() != Some(peers) {
        return Err("it belongs to other replicas or addresses".into());
    }
    postcard::from_bytes::<Stored<Transcript>>(&fs::read(file)?)?;
    Ok(())
}

/// The handlers, with a line of output for each message.
struct Printed {
    name: String,
    /// Gets the result of the process.
    finish: mpsc::Sender<Result<(), String>>,
}

impl Printed {
    fn input(&self, input: &Input<Transcript>) {
        match input {
            Input::Message(Sender::Replica(from), message) => {
                println!("{} <- {from:?}: {message:?}", self.name)
            }
            Input::Message(Sender::FrontEnd(from), message) => {
                println!("{} <- {from:?}: {message:?}", self.name)
            }
            _ => {}
        }
    }

    fn state(&self, state: &ManagerState<Transcript>) {
        println!("{}: {:?}", self.name, ActorState::Replica(state.clone()));
    }
}

impl Steps<Transcript> for Printed {
    fn start(
        &self,
        manager: &ReplicaManager,
        saved: Replica<Transcript>,
        fx: &mut Effects<Transcript>,
    ) -> ManagerState<Transcript> {
        let state = Handlers.start(manager, saved, fx);
        self.state(&state);
        state
    }

    fn replica(
        &self,
        manager: &ReplicaManager,
        state: &mut ManagerState<Transcript>,
        input: Input<Transcript>,
    ) -> Effects<Transcript> {
        self.input(&input);
        let fx = Handlers.replica(manager, state, input);
        if !fx.journal.is_empty() {
            self.state(state);
        }
        if fx.events.iter().any(|event| matches!(event, Event::StateLost { .. })) {
            let reason = "this replica has lost updates that others have seen. Stop all replicas, and delete \
                          their directory to start anew";
            let _ = self.finish.send(Err(reason.into()));
        }
        fx
    }

    fn client(
        &self,
        front_end: &FrontEnd,
        state: &mut FrontEndState<Transcript>,
        input: Input<Transcript>,
    ) -> Effects<Transcript> {
        self.input(&input);
        let fx = Handlers.client(front_end, state, input);
        if state.in_flight.is_empty() && state.outbox.is_empty() {
            let _ = self.finish.send(Ok(()));
        }
        fx
    }
}
