//! Recognises the child of a `fork`, which has copies of its parent's sockets, identifiers and nonces.

/// The process that created a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process(u32);

impl Process {
    /// No process has this number. Tests use it in the place of a fork.
    #[cfg(test)]
    pub const OTHER: Self = Self(0);

    pub fn current() -> Self {
        Self(std::process::id())
    }

    pub fn is_current(self) -> bool {
        self == Self::current()
    }
}
