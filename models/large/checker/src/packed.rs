//! A compact form of a global state, and its byte encoding for the frontier of a search. `tables.rs` assigns
//! the ids.

/// A global state: the ids of all node states and of the messages in flight.
#[derive(Clone, Debug, Default)]
pub(super) struct PackedState {
    /// The id of each node's state, indexed by node.
    pub nodes: Vec<u32>,
    /// The ids of the messages in flight, in ascending order. Duplicates occur only with `Network::Bag`.
    pub net: Vec<u32>,
    /// Invariant: the wrapping sum of the fingerprints of all entries of `nodes` and `net`.
    pub fingerprint: u64,
}

impl PackedState {
    /// Replaces the state of a node. Returns whether it changed.
    pub fn set_node(
        &mut self,
        node: usize,
        id: u32,
        old_fingerprint: u64,
        new_fingerprint: u64,
    ) -> bool {
        let changed = self.nodes[node] != id;
        self.nodes[node] = id;
        self.fingerprint =
            self.fingerprint.wrapping_sub(old_fingerprint).wrapping_add(new_fingerprint);
        changed
    }

    /// Adds a message to the network. A duplicate is added only if `counts_copies` is true, as for
    /// `Network::Bag`.
    pub fn insert(&mut self, message_id: u32, fingerprint: u64, counts_copies: bool) {
        match self.net.binary_search(&message_id) {
            Ok(_) if !counts_copies => return,
            Ok(at) | Err(at) => self.net.insert(at, message_id),
        }
        self.fingerprint = self.fingerprint.wrapping_add(fingerprint);
    }

    /// Removes one copy of a message from the network.
    pub fn remove(&mut self, message_id: u32, fingerprint: u64) {
        if let Ok(at) = self.net.binary_search(&message_id) {
            self.net.remove(at);
            self.fingerprint = self.fingerprint.wrapping_sub(fingerprint);
        }
    }

    pub fn copy_from(&mut self, other: &PackedState) {
        self.nodes.clone_from(&other.nodes);
        self.net.clone_from(&other.net);
        self.fingerprint = other.fingerprint;
    }

    /// The nodes whose state differs from `other`'s, as a bit set.
    pub fn changed_since(&self, other: &PackedState) -> u32 {
        let mut changed = 0;
        for (node, (a, b)) in self.nodes.iter().zip(&other.nodes).enumerate() {
            changed |= u32::from(a != b) << node;
        }
        changed
    }

    /// Appends the encoded state to `out`: the fingerprint, the ids of the node states, the number of
    /// messages, and their delta-encoded ids.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.fingerprint.to_le_bytes());
        for id in &self.nodes {
            put_varint(out, *id);
        }

        put_varint(out, self.net.len() as u32);
        let mut last = 0;
        for message_id in &self.net {
            put_varint(out, message_id - last);
            last = *message_id;
        }
    }

    /// Reads a state of `nodes` nodes that `encode` wrote, and moves `bytes` past it.
    pub fn decode(&mut self, bytes: &mut &[u8], nodes: usize) {
        let (fingerprint, rest) =
            bytes.split_first_chunk().expect("a block holds whole states as encode wrote them");
        self.fingerprint = u64::from_le_bytes(*fingerprint);
        *bytes = rest;

        self.nodes.clear();
        self.nodes.extend((0..nodes).map(|_| take_varint(bytes)));

        let len = take_varint(bytes);
        self.net.clear();
        let mut last = 0;
        for _ in 0..len {
            last += take_varint(bytes);
            self.net.push(last);
        }
    }
}

/// Appends a LEB128 varint: seven bits per byte, lowest first. The top bit is set if more bytes follow.
fn put_varint(out: &mut Vec<u8>, mut value: u32) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn take_varint(bytes: &mut &[u8]) -> u32 {
    let mut value = 0;
    let mut shift = 0;
    loop {
        let byte = bytes[0];
        *bytes = &bytes[1..];
        value |= u32::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return value;
        }
        shift += 7;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_survives_its_encoding() {
        let state = PackedState {
            nodes: vec![0, 127, 128, u32::MAX],
            net: vec![3, 3, 300, 70_000, u32::MAX],
            fingerprint: u64::MAX - 5,
        };
        let mut bytes = Vec::new();
        state.encode(&mut bytes);
        state.encode(&mut bytes);

        let mut rest = &bytes[..];
        let mut read = PackedState::default();
        for _ in 0..2 {
            read.decode(&mut rest, 4);
            assert_eq!(format!("{read:?}"), format!("{state:?}"));
        }
        assert!(rest.is_empty());
    }
}
