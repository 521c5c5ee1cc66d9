//! The same stateright actors are checked, explored in a browser, and run over UDP.
//!
//! ```text
//! cargo run --example actors -- check | explore | spawn
//! ```

use chinwag_proto::{
    Hashable, Membership, Request,
    actor::{Actors, Answered, GossipActor, GossipModel, equal_timestamps_equal_answers},
};
use chinwag_services::Counter;
use stateright::{
    Checker, Expectation, Model,
    actor::{ActorModel, Network},
};
use std::{
    env,
    net::{Ipv4Addr, SocketAddrV4, UdpSocket},
    process::ExitCode,
    thread,
    time::Duration,
};

fn main() -> ExitCode {
    match env::args().nth(1).as_deref() {
        Some("check") => {
            let checker = model().checker().spawn_bfs().join();
            checker.assert_properties();
            println!("every property holds in {} states", checker.unique_state_count());
        }
        Some("explore") => {
            println!("http://127.0.0.1:3000/");
            model().checker().serve("127.0.0.1:3000");
        }
        Some("spawn") => {
            let Answered { answer, ts, .. } = spawn(parties());
            println!("the client has read {answer} at {ts:?}, over UDP");
        }
        _ => {
            eprintln!("usage: actors check | explore | spawn");
            return ExitCode::from(2);
        }
    }
    ExitCode::SUCCESS
}

/// Two replicas of a counter, and a client that adds 2 and then reads.
fn parties() -> Vec<GossipActor<Counter>> {
    Actors::of(Membership::of(2), vec![vec![Request::Update(2), Request::Query(())]])
}

/// The parties on a network that loses, repeats and reorders messages.
fn model() -> GossipModel<Counter> {
    ActorModel::new((), ())
        .actors(parties())
        .init_network(Network::new_unordered_duplicating([]))
        .property(Expectation::Always, "replicas agree", |_, state| {
            equal_timestamps_equal_answers(&state.actor_states, &[()])
        })
        .property(Expectation::Always, "the client reads its own write", |_, state| {
            state.actor_states[2].answers().iter().all(|seen| seen.answer == 2)
        })
        .property(Expectation::Sometimes, "the client is answered", |_, state| {
            !state.actor_states[2].answers().is_empty()
        })
}

/// Runs each party in a thread with its own socket, and returns the first answer that a client gets.
fn spawn<S: Hashable>(parties: Vec<GossipActor<S>>) -> Answered<S> {
    let (actors, answers) = Actors::at(&free_addresses(parties.len()), parties);
    thread::spawn(|| {
        stateright::actor::spawn(
            postcard::to_allocvec,
            |bytes| postcard::from_bytes(bytes),
            // These actors store nothing.
            |_| Ok(Vec::new()),
            |_| Err(postcard::Error::DeserializeUnexpectedEnd),
            actors,
        )
    });
    answers.recv_timeout(Duration::from_secs(60)).expect("the client gets its answer")
}

fn free_addresses(count: usize) -> Vec<SocketAddrV4> {
    let bind = |_| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("there is a loopback");
    let sockets: Vec<_> = (0..count).map(bind).collect();
    let port = |socket: &UdpSocket| socket.local_addr().expect("the socket is bound").port();
    sockets.iter().map(|socket| SocketAddrV4::new(Ipv4Addr::LOCALHOST, port(socket))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use chinwag_services::{BankAccount, BankOp};

    #[test]
    fn properties_hold_in_the_model() {
        model().checker().spawn_bfs().join().assert_properties();
    }

    #[test]
    fn spawned_client_reads_its_own_write() {
        assert_eq!(spawn(parties()).answer, 2);
    }

    /// The withdrawal needs the vote of the second replica.
    #[test]
    fn spawned_replicas_reach_each_other() {
        let updates = [BankOp::Deposit(10), BankOp::Withdraw(3)].map(Request::Update);
        let requests = updates.into_iter().chain([Request::Query(())]).collect();

        let answered = spawn(Actors::<BankAccount>::of(Membership::of(2), vec![requests]));

        assert_eq!(answered.answer, 7);
    }
}
