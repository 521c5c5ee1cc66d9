//! A toy system for testing the model checker. Clients ask servers to remember numbers, and the servers
//! gossip them to each other.

use chinwag_model_checker::{Evaluation, Expectation, PropertyInfo, Receivers, System, Transition};

/// The maximum count of numbers per client. In a server's bit set, bit `NUMBERS * client + number` stands for
/// one number of one client.
const NUMBERS: u32 = 4;

#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum NodeState {
    /// A server: its updates, its knowledge of each peer, and its number of crashes.
    Server { known: u32, peers: [u32; 3], crashes: u8 },
    /// A client: how many of its numbers were acknowledged.
    Client { acked: u8 },
}

#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Message {
    Remember { number: u8 },
    Remembered { number: u8 },
    Gossip { known: u32 },
    Heard { known: u32 },
}

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Event {
    Gossip,
    Crash,
    Retry,
}

/// The seeded bugs that the model checker must find.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Bug {
    None,
    /// A server that hears of a client's number also invents the next one.
    Invents,
    /// A server keeps gossiping although it has no news.
    Chatters,
    /// A client never retries a lost request.
    GivesUp,
    /// `is_dead` returns true for a gossip reply without news, although a crash makes the reply useful again.
    BuriesAnswers,
    /// `is_dead` returns true for every gossip message.
    BuriesGossip,
    /// Two properties have the same name.
    RepeatsName,
}

#[derive(Clone, Debug)]
pub struct Toy {
    pub servers: usize,
    /// How many numbers each client has.
    pub clients: Vec<u8>,
    pub crashes: u8,
    /// Whether gossip is answered. If not, a server assumes that its messages arrive.
    pub answers: bool,
    /// Whether a client may retry at any time, not only when nothing else happens.
    pub retries: bool,
    pub bug: Bug,
}

pub const INVENTED: u32 = 0;
pub const AGREE: u32 = 1;
pub const DONE: u32 = 2;
pub const BEHIND: u32 = 5;
pub const CRASHED: u32 = 6;
pub const IDLE: u32 = 7;

const fn property(name: &'static str, expectation: Expectation, bit: u32) -> PropertyInfo {
    PropertyInfo { name, expectation, bit }
}

const PROPERTIES: [PropertyInfo; 6] = [
    property("servers know only requested values", Expectation::Always, INVENTED),
    property("idle servers agree", Expectation::Always, AGREE),
    property("clients get done", Expectation::Finally, DONE),
    property("a server is behind", Expectation::Sometimes, BEHIND),
    property("a server crashed", Expectation::Sometimes, CRASHED),
    property("it becomes idle", Expectation::Sometimes, IDLE),
];

impl Toy {
    pub fn new(servers: usize, clients: &[u8]) -> Self {
        let clients = clients.to_vec();
        Toy { servers, clients, crashes: 0, answers: false, retries: false, bug: Bug::None }
    }

    fn bit(&self, node: usize, number: u8) -> u32 {
        1 << (NUMBERS * (node - self.servers) as u32 + u32::from(number))
    }

    fn request(&self, node: usize, acked: u8) -> Vec<(Receivers, Message)> {
        let to = Receivers::Any { first: 0, end: self.servers };
        let has_more = acked < self.clients[node - self.servers];
        has_more.then_some((to, Message::Remember { number: acked })).into_iter().collect()
    }

    fn has_news(&self, node: usize, local: &NodeState) -> bool {
        let NodeState::Server { known, peers, .. } = local else { return false };
        (0..self.servers).any(|peer| peer != node && known & !peers[peer] != 0)
    }
}

impl System for Toy {
    type NodeState = NodeState;
    type Message = Message;
    type Event = Event;

    fn nodes(&self) -> usize {
        self.servers + self.clients.len()
    }

    fn start(&self, node: usize) -> Transition<Self> {
        if node < self.servers {
            return Transition::quiet(NodeState::Server { known: 0, peers: [0; 3], crashes: 0 });
        }
        Transition { local: NodeState::Client { acked: 0 }, sends: self.request(node, 0) }
    }

    fn deliver(
        &self,
        node: usize,
        local: &NodeState,
        src: usize,
        message: &Message,
    ) -> Option<Transition<Self>> {
        match (*local, *message) {
            (NodeState::Server { known, peers, crashes }, Message::Remember { number }) => {
                let known = known | self.bit(src, number);
                let answer = (Receivers::Node(src), Message::Remembered { number });
                Some(Transition {
                    local: NodeState::Server { known, peers, crashes },
                    sends: vec![answer],
                })
            }
            (NodeState::Server { known, mut peers, crashes }, Message::Gossip { known: heard }) => {
                peers[src] |= heard;
                let mut all = known | heard;
                if self.bug == Bug::Invents && heard & 1 == 1 && heard & !known != 0 {
                    all |= 2;
                }

                let answer = (Receivers::Node(src), Message::Heard { known: all });
                let next = NodeState::Server { known: all, peers, crashes };
                let sends: Vec<_> = self.answers.then_some(answer).into_iter().collect();
                (next != *local || !sends.is_empty()).then_some(Transition { local: next, sends })
            }
            (NodeState::Server { known, mut peers, crashes }, Message::Heard { known: heard }) => {
                peers[src] |= heard;
                let next = NodeState::Server { known, peers, crashes };
                (next != *local).then_some(Transition::quiet(next))
            }
            (NodeState::Client { acked }, Message::Remembered { number }) if number == acked => {
                let acked = acked + 1;
                Some(Transition {
                    local: NodeState::Client { acked },
                    sends: self.request(node, acked),
                })
            }
            _ => None,
        }
    }

    fn events(&self, node: usize, local: &NodeState) -> Vec<Event> {
        let mut events = Vec::new();
        match local {
            NodeState::Server { crashes, .. } => {
                events.extend(self.has_news(node, local).then_some(Event::Gossip));
                events.extend((*crashes < self.crashes).then_some(Event::Crash));
            }
            NodeState::Client { acked } => {
                let may_ask = self.retries && !self.request(node, *acked).is_empty();
                events.extend(may_ask.then_some(Event::Retry));
            }
        }
        events
    }

    fn fire(&self, node: usize, local: &NodeState, event: &Event) -> Transition<Self> {
        match (*local, event) {
            (NodeState::Server { known, mut peers, crashes }, Event::Gossip) => {
                let mut sends = Vec::new();
                for peer in (0..self.servers).filter(|peer| *peer != node) {
                    if known & !peers[peer] != 0 || self.bug == Bug::Chatters {
                        sends.push((Receivers::Node(peer), Message::Gossip { known }));
                        peers[peer] |= if self.answers { 0 } else { known };
                    }
                }
                Transition { local: NodeState::Server { known, peers, crashes }, sends }
            }
            (NodeState::Server { known, crashes, .. }, Event::Crash) => {
                Transition::quiet(NodeState::Server { known, peers: [0; 3], crashes: crashes + 1 })
            }
            (NodeState::Client { acked }, Event::Retry) => {
                Transition { local: *local, sends: self.request(node, acked) }
            }
            _ => unreachable!("{event:?} is not an event of node {node}"),
        }
    }

    fn is_dead(&self, _: usize, local: &NodeState, src: usize, message: &Message) -> bool {
        match (local, message) {
            (NodeState::Client { acked }, Message::Remembered { number }) => number < acked,
            (NodeState::Server { peers, .. }, Message::Heard { known }) => {
                self.bug == Bug::BuriesAnswers && known & !peers[src] == 0
            }
            (_, Message::Gossip { .. }) => self.bug == Bug::BuriesGossip,
            _ => false,
        }
    }

    fn is_eager(&self, _: usize, _: &NodeState, _: usize, message: &Message) -> bool {
        matches!(message, Message::Remembered { .. })
    }

    fn fair(&self, node: usize, local: &NodeState) -> Vec<Event> {
        match local {
            NodeState::Server { known, .. } => {
                let chatters = self.bug == Bug::Chatters && *known != 0;
                let gossips = self.has_news(node, local) || chatters;
                gossips.then_some(Event::Gossip).into_iter().collect()
            }
            NodeState::Client { acked } => {
                let asks = self.bug != Bug::GivesUp && !self.request(node, *acked).is_empty();
                asks.then_some(Event::Retry).into_iter().collect()
            }
        }
    }

    fn check_node(&self, _: usize, local: &NodeState) -> Evaluation {
        let crashed = matches!(local, NodeState::Server { crashes: 1.., .. });
        Evaluation::NOTHING.sometimes(CRASHED, crashed)
    }

    fn check_pair(
        &self,
        _: usize,
        state_a: &NodeState,
        b: usize,
        state_b: &NodeState,
    ) -> Evaluation {
        match (state_a, state_b) {
            (NodeState::Server { known, .. }, NodeState::Client { acked }) => {
                let count = (*acked + 1).min(self.clients[b - self.servers]);
                let asked = (0..count).fold(0, |set, number| set | self.bit(b, number));
                let all = (0..NUMBERS as u8).fold(0, |set, number| set | self.bit(b, number));
                Evaluation::NOTHING.always(INVENTED, known & all & !asked == 0)
            }
            (NodeState::Server { known: a, .. }, NodeState::Server { known: b, .. }) => {
                Evaluation::NOTHING.sometimes(BEHIND, a != b && a & b == *a)
            }
            _ => Evaluation::NOTHING,
        }
    }

    fn check_idle(&self, locals: &[&NodeState]) -> Evaluation {
        let known = |local: &&NodeState| match local {
            NodeState::Server { known, .. } => Some(*known),
            NodeState::Client { .. } => None,
        };

        let mut sets: Vec<_> = locals.iter().filter_map(known).collect();
        sets.dedup();
        Evaluation::NOTHING.always(AGREE, sets.len() == 1).sometimes(IDLE, true)
    }

    fn check_final(&self, locals: &[&NodeState]) -> Evaluation {
        let clients = locals[self.servers..].iter().zip(&self.clients);
        let done = clients
            .into_iter()
            .all(|(local, all)| matches!(local, NodeState::Client { acked } if acked == all));
        Evaluation::NOTHING.always(DONE, done)
    }

    fn properties(&self) -> &[PropertyInfo] {
        const REPEATED: [PropertyInfo; 2] = [
            property("servers agree", Expectation::Always, INVENTED),
            property("servers agree", Expectation::Always, AGREE),
        ];
        if self.bug == Bug::RepeatsName { &REPEATED } else { &PROPERTIES }
    }

    fn message_kind(&self, message: &Message) -> &'static str {
        match message {
            Message::Remember { .. } => "remember",
            Message::Remembered { .. } => "remembered",
            Message::Gossip { .. } => "gossip",
            Message::Heard { .. } => "heard",
        }
    }

    fn event_kind(&self, event: &Event) -> &'static str {
        match event {
            Event::Gossip => "send gossip",
            Event::Crash => "crash",
            Event::Retry => "retry",
        }
    }
}
