//! Tells how much memory is left, so that a search can give up before the system kills it. Only Linux reports
//! these figures.

use std::{fs, path::Path};

/// The allocator reserves addresses in blocks of up to this size, long before it uses them.
const ADDRESS_BLOCK_BYTES: u64 = 128 << 20;

/// Returns the number of bytes that this process can still allocate, within the limits of the machine, of its
/// container, and of `ulimit`. Returns `None` if the system tells none of them.
pub fn free_bytes() -> Option<u64> {
    let left = |limit: Option<u64>, usage| Some(limit?.saturating_sub(own_bytes(usage)?));

    let machine = number_after("/proc/meminfo", "MemAvailable:").map(|kib| kib << 10);
    let container = left(container_limit(), "VmRSS:");
    let data = left(number_after("/proc/self/limits", "Max data size"), "VmData:");
    let addresses = left(number_after("/proc/self/limits", "Max address space"), "VmSize:")
        .map(|bytes| bytes.saturating_sub(ADDRESS_BLOCK_BYTES));

    [machine, container, data, addresses].into_iter().flatten().min()
}

/// Returns whether this process has used three quarters of the memory that it can get. The last quarter is a
/// reserve, because a growing table needs a new block at once.
pub fn is_nearly_full() -> bool {
    let used = own_bytes("VmRSS:").unwrap_or(0);
    free_bytes().is_some_and(|free| free < used / 3)
}

fn own_bytes(label: &str) -> Option<u64> {
    number_after("/proc/self/status", label).map(|kib| kib << 10)
}

/// Returns the lowest limit of the process's control group and of the groups above it, in bytes.
fn container_limit() -> Option<u64> {
    let mut limits = Vec::new();
    for line in fs::read_to_string("/proc/self/cgroup").ok()?.lines() {
        let (root, group, file) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("/sys/fs/cgroup", group, "memory.max"),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", group, "memory.limit_in_bytes"),
            _ => continue,
        };

        for group in Path::new(group).ancestors() {
            limits.extend(number_after(&format!("{root}{}/{file}", group.display()), ""));
        }
    }
    limits.into_iter().min()
}

/// Reads the number that follows a label at the start of a line. Returns `None` for a word such as
/// `unlimited`.
fn number_after(path: &str, label: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}
