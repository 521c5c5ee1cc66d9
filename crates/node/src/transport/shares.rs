//! Divides a limited resource among clients, so that none of them can take all of it. The owner of the
//! resource decides whether a client beyond its share waits or is refused.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
};

/// Returns the address that stands for a machine when shares are counted. IPv6 addresses count by their
/// network of 64 bits, because one machine can use all addresses of its network.
pub fn machine(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

/// The amounts of one resource that clients hold. A client is a member `M` of a group `G`, for example a port
/// of an IP address.
///
/// A share depends on the free amount, as with the dynamic thresholds of network switches. The first greedy
/// client gets half of the resource and the second a quarter, so a modest client still finds room.
#[derive(Debug)]
pub struct Shares<G, M> {
    free: usize,
    group_factor: usize,
    /// Invariant: no amount is zero, here and in `clients`.
    groups: BTreeMap<G, usize>,
    clients: BTreeMap<(G, M), usize>,
}

impl<G: Ord + Clone, M: Ord + Clone> Shares<G, M> {
    /// Creates a free resource. A group can hold `group_factor` times the free amount: with 3, this is three
    /// quarters of the total.
    pub fn new(total: usize, group_factor: usize) -> Self {
        Self { free: total, group_factor, groups: BTreeMap::new(), clients: BTreeMap::new() }
    }

    /// Takes an amount for a client. Returns false if this would exceed its share or that of its group.
    pub fn take(&mut self, client: &(G, M), amount: usize) -> bool {
        self.take_up_to(1, client, amount)
    }

    /// Takes an amount for a client that may hold `factor` times the free amount.
    pub fn take_up_to(&mut self, factor: usize, client: &(G, M), amount: usize) -> bool {
        if amount == 0 || amount > self.free {
            return amount == 0;
        }
        let own = self.clients.get(client).unwrap_or(&0) + amount;
        let group = self.groups.get(&client.0).unwrap_or(&0) + amount;
        let share = |factor| self.free.saturating_mul(factor);
        if own > share(factor) || group > share(self.group_factor) {
            return false;
        }
        self.free -= amount;
        self.clients.insert(client.clone(), own);
        self.groups.insert(client.0.clone(), group);
        true
    }

    /// Frees an amount that this client has taken.
    pub fn release(&mut self, client: &(G, M), amount: usize) {
        self.free += amount;
        subtract(&mut self.clients, client, amount);
        subtract(&mut self.groups, &client.0, amount);
    }
}

fn subtract<K: Ord>(amounts: &mut BTreeMap<K, usize>, key: &K, amount: usize) {
    let Some(held) = amounts.get_mut(key) else { return };
    *held -= amount;
    if *held == 0 {
        amounts.remove(key);
    }
}
