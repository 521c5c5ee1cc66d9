//! The services of this program, and the choice of one by its name.
//!
//! No command is generic. Each one calls [`select`] and then works with `ErasedService`, so the commands are
//! compiled once, and not again when a user edits a service.
//!
//! The program `chinwag` has several *ready-made* services, of which the key-value service is called the
//! *store*. A user's program has one service.

use crate::{
    CliError, Syntax,
    client::syntax::{JSON_USAGE, parse_json, render_json},
};
use chinwag_node::config::Config;
use chinwag_service::{
    demos::{BankAccount, BulletinBoard, Counter, OrSet},
    dynamic::erased::{ErasedAnswer, ErasedOp, ErasedQuery, ServiceVTable},
    store::Store,
};
use clap::{ArgMatches, Args, Command, FromArgMatches};
use std::{path::Path, sync::OnceLock};

static SERVICES: OnceLock<Vec<ErasedSyntax>> = OnceLock::new();

/// A service and the methods of its [`Syntax`], with the service's types erased.
pub struct ErasedSyntax {
    pub table: &'static ServiceVTable,
    pub usage: &'static str,
    parse_update: fn(&[&str]) -> Result<ErasedOp, String>,
    parse_query: fn(&[&str]) -> Result<ErasedQuery, String>,
    pub follow_up_query: fn(&ErasedOp) -> Option<ErasedQuery>,
    pub warning: fn(&ErasedOp, &ErasedAnswer) -> Option<String>,
    pub next_page: fn(&ErasedQuery, &ErasedAnswer) -> Option<ErasedQuery>,
    pub is_empty: fn(&ErasedAnswer) -> bool,
    pub render: fn(&ErasedAnswer) -> String,
}

impl ErasedSyntax {
    /// Returns a service whose operations, queries and answers are JSON.
    #[inline(never)] // Otherwise the crate of the service would compile the JSON functions.
    pub fn json(table: &'static ServiceVTable) -> Self {
        Self {
            table,
            usage: JSON_USAGE,
            parse_update: parse_json,
            parse_query: parse_json,
            follow_up_query: |_| None,
            warning: |_, _| None,
            next_page: |_, _| None,
            is_empty: |_| false,
            render: render_json,
        }
    }

    /// Parses an update from the words of the command line. The error is a message for the user.
    pub fn parse_update(&self, words: &[&str]) -> Result<ErasedOp, String> {
        let parsed = self.table.scope(|| (self.parse_update)(words));
        parsed.map_err(|error| self.table.without_decisions(error))
    }

    /// Parses a query from the words of the command line. The error is a message for the user.
    pub fn parse_query(&self, words: &[&str]) -> Result<ErasedQuery, String> {
        self.table.scope(|| (self.parse_query)(words))
    }

    /// Returns a service with its own syntax.
    pub fn new<S: Syntax>() -> Self {
        Self {
            table: ServiceVTable::for_service::<S>(),
            usage: S::USAGE,
            parse_update: |words| S::parse_update(words).map(ErasedOp::new::<S>),
            parse_query: |words| S::parse_query(words).map(ErasedQuery::new::<S>),
            follow_up_query: |op| S::follow_up_query(op.get::<S>()).map(ErasedQuery::new::<S>),
            warning: |op, answer| S::warning(op.get::<S>(), answer.get::<S>()),
            next_page: |query, answer| {
                S::next_page(query.get::<S>(), answer.get::<S>()).map(ErasedQuery::new::<S>)
            },
            is_empty: |answer| S::is_empty(answer.get::<S>()),
            render: |answer| S::render(answer.get::<S>()),
        }
    }
}

/// Options that only programs with certain services have.
pub trait ServiceArgs: Args + Default {
    /// Returns whether this program has the options. By default, they belong to the store.
    fn is_offered() -> bool {
        has_store()
    }
}

/// The values of some [`ServiceArgs`]. If the program does not offer these options, it rejects them as
/// unknown, and this holds their defaults.
pub struct IfOffered<T>(pub T);

impl<T: ServiceArgs> Args for IfOffered<T> {
    fn augment_args(command: Command) -> Command {
        if T::is_offered() { T::augment_args(command) } else { command }
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<T: ServiceArgs> FromArgMatches for IfOffered<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(if T::is_offered() { T::from_arg_matches(matches)? } else { T::default() }))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| *self = new)
    }
}

/// Returns the services of the program `chinwag`.
pub fn ready_made() -> Vec<ErasedSyntax> {
    vec![
        ErasedSyntax::new::<Store>(),
        ErasedSyntax::new::<Counter>(),
        ErasedSyntax::new::<OrSet>(),
        ErasedSyntax::new::<BulletinBoard>(),
        ErasedSyntax::new::<BankAccount>(),
    ]
}

/// Sets the services of this program. The first one is the default.
pub fn register(services: Vec<ErasedSyntax>) {
    assert!(SERVICES.set(services).is_ok(), "a process runs one program");
}

/// Returns the services of this program.
pub fn all() -> &'static [ErasedSyntax] {
    SERVICES.get().expect("the program registers its services first")
}

/// Returns whether this program has the store, which some commands need.
pub fn has_store() -> bool {
    all().iter().any(|service| service.table.is::<Store>())
}

/// Returns the names of the services of this program.
pub fn names() -> Vec<&'static str> {
    all().iter().map(|service| service.table.name()).collect()
}

/// Returns the service with this name. The error is a message for the user.
pub fn select(name: &str) -> Result<&'static ErasedSyntax, String> {
    let unknown = || format!("this program has no service {name:?}, but {}", names().join(", "));
    all().iter().find(|service| service.table.name() == name).ok_or_else(unknown)
}

/// Returns the service that `config` names. `path` is the config file, for the error message.
pub fn select_for(config: &Config, path: &Path) -> Result<&'static ErasedSyntax, CliError> {
    select(&config.service)
        .map_err(|problem| CliError::usage(format!("{}: service: {problem}", path.display())))
}
