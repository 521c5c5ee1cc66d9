//! Checks a history by the observations of its clients alone, without timestamps or replicas.

pub mod sessions;
