//! Parses trace files into starts and steps.

use chinwag::{
    ReplicaId, Service,
    config::REPLICAS_MAX,
    protocol::Membership,
    telemetry::{TRACE_FORMAT, TraceHeader, TraceInput, TraceLine, TraceOwner, TraceStep},
    wire::ENTRIES_MAX,
};
use std::{
    collections::BTreeSet,
    fmt, fs,
    io::{self, Read},
    path::Path,
};

/// Maximum total size of the trace files in a directory, in bytes.
pub const FILE_BYTES_MAX: u64 = 1 << 32;

/// Maximum number of trace files in a directory.
pub const BOOTS_MAX: usize = 10_000;

/// The error for an incomplete first line. A recorder never leaves such a file.
const CUT_HEADER: &str = "the file is empty, or its first line is truncated; \
    remove it to check the other files as an incomplete trace";

const MADE_BY: &str = "`chinwag cluster --record DIR` makes one";

/// All that a cluster's hosts recorded.
#[derive(Clone, Debug, PartialEq)]
pub struct Trace<S: Service> {
    /// Each start, by replica and then by time.
    pub boots: Vec<Boot<S>>,
}

/// The records of one replica from a start to its end.
#[derive(Clone, Debug, PartialEq)]
pub struct Boot<S: Service> {
    /// The file.
    pub file: String,
    /// The first line of the file.
    pub header: TraceHeader,
    /// The steps. The first is in line 2.
    pub steps: Vec<TraceStep<S>>,
    /// How the recording ends.
    pub end: End,
}

/// How the log of one start ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// The host was stopped.
    Stopped {
        /// The number of previous steps.
        steps: u64,
    },
    /// The process was killed, or the log has lost its tail. Perhaps within a line.
    Cut,
    /// The recorder gave up.
    GaveUp(String),
}

/// The reason why files are not a valid trace.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {problem}")]
pub struct TraceError {
    /// The file or directory, with the line if there is one.
    pub place: String,
    /// The error.
    pub problem: String,
}

impl TraceError {
    /// Creates an error about a file or directory.
    pub fn of(path: &Path, problem: impl fmt::Display) -> Self {
        Self { place: path.display().to_string(), problem: problem.to_string() }
    }

    fn at(file: &str, line: usize, problem: impl fmt::Display) -> Self {
        Self { place: format!("{file}:{line}"), problem: problem.to_string() }
    }
}

impl<S: Service> Boot<S> {
    /// Numbers the steps and batches anew, so that only the content of the steps can reveal an alteration.
    pub fn renumber(&mut self) {
        let mut last = self.steps.first().map_or(0, |step| step.commit);
        let mut commit = 0;
        for (seq, step) in (0..).zip(&mut self.steps) {
            commit += u64::from(step.commit != last);
            last = step.commit;
            step.seq = seq;
            step.commit = commit;
        }
        if let End::Stopped { steps } = &mut self.end {
            *steps = self.steps.len() as u64;
        }
    }
}

impl<S: Service> Trace<S> {
    /// Reads every trace file of a directory.
    ///
    /// # Errors
    ///
    /// A file cannot be read, or is not a trace.
    pub fn read(directory: &Path) -> Result<Self, TraceError> {
        let mut boots = Vec::new();
        let mut left = FILE_BYTES_MAX;
        let files = files(directory, &mut left)?;
        one_service(&files)?;
        for (file, text) in files {
            boots.push(Boot::parse(&file, &text)?);
        }
        boots.sort_by_key(|boot| (boot.header.owner(), boot.header.boot));
        Ok(Self { boots })
    }

    /// Checks that the files are the recordings of one cluster, without gaps.
    ///
    /// # Errors
    ///
    /// The files belong to different clusters, or one is missing.
    pub fn validate(&self) -> Result<(), TraceError> {
        let Some(first) = self.boots.first() else {
            let problem = "there is no trace; `chinwag cluster --record DIR` makes one";
            return Err(TraceError { place: "trace".into(), problem: problem.into() });
        };
        let of_cluster = |h: &TraceHeader| (h.cluster, h.service.clone(), h.writable, h.replicas);
        for boot in &self.boots {
            let wrong = |problem: &str| Err(TraceError::at(&boot.file, 1, problem));
            if of_cluster(&boot.header) != of_cluster(&first.header) {
                return wrong(&format!(
                    "belongs to a different cluster than {}; use one directory for each cluster",
                    first.file
                ));
            }
            boot.validate()?;
        }
        Ok(())
    }

    /// Returns all founders, and then the other replicas that have recorded.
    pub fn owners(&self) -> Vec<TraceOwner> {
        let founders = self.membership().members().map(TraceOwner::Founder);
        let all: BTreeSet<_> =
            founders.chain(self.boots.iter().map(|boot| boot.header.owner())).collect();
        all.into_iter().collect()
    }

    /// Returns the founding members of the cluster.
    pub fn membership(&self) -> Membership {
        self.boots.first().map_or(Membership::of(0), |boot| boot.header.membership())
    }
}

impl<S: Service> Boot<S> {
    /// Reads one file.
    ///
    /// # Errors
    ///
    /// The file is not a trace. A recorder names a file only after its first line is complete.
    pub fn parse(file: &str, text: &str) -> Result<Self, TraceError> {
        // A last line without a newline may be incomplete.
        let Some(end) = text.rfind('\n') else { return Err(TraceError::at(file, 1, CUT_HEADER)) };
        let mut lines = (1..).zip(text[..end].split('\n'));
        let (_, first) = lines.next().unwrap_or_default();
        let header = match serde_json::from_str::<TraceLine<S>>(first) {
            Ok(TraceLine::Header(header)) => header,
            Ok(_) => return Err(TraceError::at(file, 1, "the header is missing")),
            Err(error) => return Err(TraceError::at(file, 1, error)),
        };
        let mut steps = Vec::new();
        let mut last = End::Cut;
        for (number, line) in lines {
            let wrong = |problem: String| TraceError::at(file, number, problem);
            if last != End::Cut {
                return Err(wrong("a line follows the end of the trace".into()));
            }
            let line = serde_json::from_str::<TraceLine<S>>(line);
            let count = steps.len() as u64;
            last = match line.map_err(|error| wrong(error.to_string()))? {
                TraceLine::Header(_) => return Err(wrong("a second header".into())),
                TraceLine::Step(step) => {
                    steps.push(step);
                    continue;
                }
                TraceLine::Stop { steps } => End::Stopped { steps },
                TraceLine::Incomplete { steps, why } if steps == count => End::GaveUp(why),
                TraceLine::Incomplete { steps, .. } => {
                    return Err(wrong(format!("{steps} steps were written, {count} are here")));
                }
            };
        }
        Ok(Self { file: file.into(), header, steps, end: last })
    }

    fn validate(&self) -> Result<(), TraceError> {
        let TraceHeader { format, writable, replicas, node, partners, .. } = &self.header;
        let wrong = |problem: String| Err(TraceError::at(&self.file, 1, problem));
        if format != TRACE_FORMAT {
            return wrong(format!("its format is {format:?}; this program reads {TRACE_FORMAT:?}"));
        }
        let has_place = match self.header.owner() {
            TraceOwner::Founder(_) => node < replicas,
            TraceOwner::Joined { .. } => {
                usize::from(*node) < ENTRIES_MAX || *node == ReplicaId::READER.0
            }
        };
        let sizes = (1..=ENTRIES_MAX.min((*replicas).into())).contains(&(*writable).into())
            && usize::from(*replicas) <= REPLICAS_MAX
            && has_place
            && partners.iter().all(|peer| peer.0 < *replicas && peer.0 != *node);
        if !sizes {
            return wrong("the header names a replica that the cluster does not have".into());
        }
        let entries = usize::from(*writable);
        let mut commit = 0;
        for (seq, step) in (0..).zip(&self.steps) {
            let line = seq as usize + 2;
            let wrong = |problem: String| Err(TraceError::at(&self.file, line, problem));
            if step.seq != seq {
                return wrong(format!("step {} where step {seq} should be", step.seq));
            }
            if matches!(step.input, TraceInput::Start { .. }) != (seq == 0) {
                return wrong("a trace file must have exactly one start, as its first step".into());
            }
            let follows = step.commit == commit || step.commit == commit + 1 && seq > 0;
            if !follows {
                return wrong(format!("batch {} after batch {commit}", step.commit));
            }
            commit = step.commit;
            if !(entries..=ENTRIES_MAX).contains(&step.after.replica_ts.len()) {
                return wrong(format!("a timestamp has {entries} to {ENTRIES_MAX} entries here"));
            }
        }
        let count = self.steps.len();
        if let End::Stopped { steps } = self.end
            && steps != count as u64
        {
            let problem = format!("{steps} steps were written, {count} are here");
            return Err(TraceError::at(&self.file, count + 2, problem));
        }
        Ok(())
    }
}

/// A [`TraceLine`] of a service that is not known yet.
#[derive(serde::Deserialize)]
#[serde(rename_all = "snake_case")]
enum AnyLine {
    Header(TraceHeader),
    Step {},
    Stop {},
    Incomplete {},
}

/// Reports files of different services, before their steps cause a less helpful parse error.
fn one_service(files: &[(String, String)]) -> Result<(), TraceError> {
    let mut first: Option<(&str, String)> = None;
    for (file, text) in files {
        let line = text.split_once('\n').map_or("", |(line, _)| line);
        let Ok(AnyLine::Header(header)) = serde_json::from_str(line) else {
            continue; // Told when it is read.
        };
        let (known, service) = first.get_or_insert_with(|| (file, header.service.clone()));
        if *service != header.service {
            return Err(TraceError::at(
                file,
                1,
                format!(
                    "belongs to a different cluster than {known}: that file has the service {service:?}, \
                 and this one {:?}; use one directory for each cluster",
                    header.service
                ),
            ));
        }
    }
    Ok(())
}

/// The name of the service, as the first file says.
pub fn service_of(directory: &Path) -> Result<String, TraceError> {
    let mut left = FILE_BYTES_MAX;
    let first = files(directory, &mut left)?.into_iter().next();
    let (file, text) = first
        .ok_or_else(|| TraceError::of(directory, format!("there is no trace in it; {MADE_BY}")))?;
    let (line, _) = text.split_once('\n').ok_or_else(|| TraceError::at(&file, 1, CUT_HEADER))?;
    match serde_json::from_str(line) {
        Ok(AnyLine::Header(header)) => Ok(header.service),
        Ok(_) => Err(TraceError::at(&file, 1, "the header is missing")),
        Err(error) => Err(TraceError::at(&file, 1, error)),
    }
}

/// Reads all files of a directory that are named like trace files.
fn files(directory: &Path, left: &mut u64) -> Result<Vec<(String, String)>, TraceError> {
    let wrong = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => {
            TraceError::of(directory, format!("no such directory; {MADE_BY}"))
        }
        io::ErrorKind::NotADirectory => {
            TraceError::of(directory, format!("a trace is a directory; {MADE_BY}"))
        }
        _ => TraceError::of(directory, error),
    };
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).map_err(wrong)? {
        let name = entry.map_err(wrong)?.file_name().to_string_lossy().into_owned();
        names.extend(TraceOwner::of_file(&name).map(|number| (number, name)));
    }
    names.sort();
    if names.len() > BOOTS_MAX {
        let problem = format!("{} files, and at most {BOOTS_MAX} are read", names.len());
        return Err(TraceError::of(directory, problem));
    }
    names.into_iter().map(|(_, name)| text_of(&directory.join(name), left)).collect()
}

fn text_of(path: &Path, left: &mut u64) -> Result<(String, String), TraceError> {
    let wrong = |error: io::Error| TraceError::of(path, error);
    let mut bytes = Vec::new();
    let file = fs::File::open(path).map_err(wrong)?;
    file.take(*left + 1).read_to_end(&mut bytes).map_err(wrong)?;
    *left = left.checked_sub(bytes.len() as u64).ok_or_else(|| {
        let most = FILE_BYTES_MAX >> 20;
        TraceError::of(path, format!("with this file there are more than {most} MiB"))
    })?;
    // A process that was killed may have left half a character in its last line.
    let text = match String::from_utf8(bytes) {
        Ok(text) => text,
        Err(error) => {
            let valid = error.utf8_error().valid_up_to();
            let mut bytes = error.into_bytes();
            if bytes[valid..].contains(&b'\n') {
                return Err(TraceError::of(path, "the file is not valid UTF-8"));
            }
            bytes.truncate(valid);
            String::from_utf8(bytes).map_err(|error| TraceError::of(path, error))?
        }
    };
    // An editor may have put a byte order mark before the text.
    let text = match text.strip_prefix('\u{feff}') {
        Some(rest) => rest.to_owned(),
        None => text,
    };
    Ok((path.display().to_string(), text))
}
