//! Services by name, and their operations as words of a command line.

mod store;

use crate::{
    encoding::check_json_fields,
    protocol::{AppliedUpdate, Encoding, Migrations, Model, Order, Service, Timestamp},
    services::{BankAccount, BankOp, BulletinBoard, Counter, OrSet, OrSetOp, Post, Store},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{fmt, marker::PhantomData};

/// How the operations, queries and answers of a service look on a command line. The default is JSON.
pub trait Syntax: Service {
    /// The updates and queries, as lines for `--help` and for the error that follows an invalid request.
    const USAGE: &'static str = "an update or a query is the JSON of its Rust value";

    /// Parses an update from the words of the command line. The error is a message for the user.
    fn parse_update(words: &[&str]) -> Result<Self::Op, String> {
        parse_json(words)
    }

    /// Parses a query from the words of the command line. The error is a message for the user.
    fn parse_query(words: &[&str]) -> Result<Self::Query, String> {
        parse_json(words)
    }

    /// Returns a query that checks whether a recorded update can have the intended effect.
    fn afterthought(op: &Self::Op) -> Option<Self::Query> {
        let _ = op;
        None
    }

    /// Returns a warning for the user, based on the answer to that query.
    fn remark(op: &Self::Op, answer: &Self::Answer) -> Option<String> {
        let _ = (op, answer);
        None
    }

    /// Returns the query for the rest of an answer that came in pages.
    fn next_page(query: &Self::Query, answer: &Self::Answer) -> Option<Self::Query> {
        let _ = (query, answer);
        None
    }

    /// Returns whether the answer is empty, so that nothing is printed.
    fn is_nothing(answer: &Self::Answer) -> bool {
        let _ = answer;
        false
    }

    /// Formats an answer for the terminal.
    fn render(answer: &Self::Answer) -> String {
        // JSON has no maps with keys like tuples, and no infinite numbers.
        serde_json::to_string(answer).unwrap_or_else(|_| format!("{answer:?}"))
    }
}

/// Reads a value from words, as JSON. A single word may also be a text without quotes, and no word is `null`.
fn parse_json<T: DeserializeOwned + PartialEq + Serialize>(words: &[&str]) -> Result<T, String> {
    let text = words.join(" ");
    let text = text.trim();
    if let Some(nothing) = text.is_empty().then(|| serde_json::from_str("null").ok()).flatten() {
        return Ok(nothing);
    }
    let error = match serde_json::from_str(text) {
        Ok(value) => {
            let parse = |json: serde_json::Value| serde_json::from_str(&json.to_string()).ok();
            return check_json_fields(text.as_bytes(), &value, parse).map(|()| value);
        }
        Err(error) => error,
    };
    let as_text = serde_json::from_value(serde_json::Value::String(text.into()));
    as_text.map_err(|other| {
        // Text that is no JSON at all is most likely the name of a variant.
        let error =
            if error.is_data() || text.starts_with(['{', '[', '"']) { error } else { other };
        let text = if text.is_empty() { "nothing was given".into() } else { format!("`{text}`") };
        format!("{text}: {error}. Write the Rust value as JSON, in single quotes")
    })
}

/// A service whose operations, queries and answers are JSON on the command line.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent, bound = "")]
pub struct AsJson<S: Service>(pub S);

impl<S: Service> fmt::Debug for AsJson<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default would hide the method of the service")]
impl<S: Service> Service for AsJson<S> {
    const VERSION: u32 = S::VERSION;
    const ENCODING: Encoding = S::ENCODING;
    type Op = S::Op;
    type Query = S::Query;
    type Answer = S::Answer;

    fn name() -> &'static str {
        S::name()
    }

    fn validate(op: &S::Op) -> Result<(), String> {
        S::validate(op)
    }

    fn apply(&mut self, update: AppliedUpdate<'_, S::Op>) {
        self.0.apply(update);
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, S::Op>) {
        self.0.merge_duplicate(update);
    }

    fn resize_timestamps(&mut self, entries: usize) {
        self.0.resize_timestamps(entries);
    }

    fn answer(&self, query: &S::Query) -> S::Answer {
        self.0.answer(query)
    }

    fn order(op: &S::Op) -> Order {
        S::order(op)
    }

    fn decide(&self, so_far: &[S::Op], op: &S::Op) -> S::Op {
        self.0.decide(so_far, op)
    }

    fn refusal(decided: &S::Op) -> Option<String> {
        S::refusal(decided)
    }

    fn fence() -> Option<S::Op> {
        S::fence()
    }

    fn declined(op: &S::Op) -> Option<S::Op> {
        S::declined(op)
    }

    fn settled(&mut self, everywhere: &Timestamp) {
        self.0.settled(everywhere);
    }

    fn comparable(&self, applied: &Timestamp) -> Option<impl Serialize> {
        self.0.comparable(applied)
    }

    fn shortened(answer: &S::Answer) -> Option<S::Answer> {
        S::shortened(answer)
    }

    fn concerns(op: &S::Op, query: &S::Query) -> Option<bool> {
        S::concerns(op, query)
    }

    fn key_of_update(op: &S::Op) -> &str {
        S::key_of_update(op)
    }

    fn prefix_of_condition(op: &S::Op) -> Option<&str> {
        S::prefix_of_condition(op)
    }

    fn prefix_of_query(query: &S::Query) -> &str {
        S::prefix_of_query(query)
    }

    fn migrations() -> Migrations<Self> {
        S::migrations().wrapped(Self)
    }

    fn models() -> Vec<Model<Self>> {
        S::models().into_iter().map(|model| model.wrapped(|value: &Self| &value.0)).collect()
    }
}

impl<S: Service> Syntax for AsJson<S> {}

/// An action that works with every service.
pub trait WithService {
    /// The result of the action.
    type Output;

    /// Runs the action with the service `S`.
    fn run<S: Syntax>(self) -> Self::Output;
}

/// The services that a program knows.
pub trait Services {
    /// Returns the names of the services, for help and errors. The first one is the default.
    fn names() -> Vec<&'static str>;

    /// Runs an action with the service of this name, if the program knows it.
    fn with<W: WithService>(name: &str, what: W) -> Option<W::Output>;
}

/// The services of the program `chinwag`.
pub struct ReadyMade;

impl Services for ReadyMade {
    fn names() -> Vec<&'static str> {
        vec![Store::NAME, Counter::NAME, OrSet::NAME, BulletinBoard::NAME, BankAccount::NAME]
    }

    fn with<W: WithService>(name: &str, what: W) -> Option<W::Output> {
        match name {
            Store::NAME => Some(what.run::<Store>()),
            Counter::NAME => Some(what.run::<Counter>()),
            OrSet::NAME => Some(what.run::<OrSet>()),
            BulletinBoard::NAME => Some(what.run::<BulletinBoard>()),
            BankAccount::NAME => Some(what.run::<BankAccount>()),
            _ => None,
        }
    }
}

/// One service, with a syntax of its own on the command line.
pub struct Only<S>(PhantomData<S>);

impl<S: Syntax> Services for Only<S> {
    fn names() -> Vec<&'static str> {
        vec![S::name()]
    }

    fn with<W: WithService>(name: &str, what: W) -> Option<W::Output> {
        (name == S::name()).then(|| what.run::<S>())
    }
}

impl Syntax for Counter {
    const USAGE: &str = "update add NUMBER\nquery value";

    fn parse_update(words: &[&str]) -> Result<i64, String> {
        match words {
            ["add", amount] => amount.parse().map_err(|_| no_number(amount)),
            _ => Err(usage::<Self>()),
        }
    }

    fn parse_query(words: &[&str]) -> Result<(), String> {
        matches!(words, [] | ["value"]).then_some(()).ok_or_else(usage::<Self>)
    }

    fn render(answer: &i128) -> String {
        answer.to_string()
    }
}

impl Syntax for BankAccount {
    const USAGE: &str = "update deposit NUMBER | withdraw NUMBER | interest PERCENT\nquery balance";

    fn parse_update(words: &[&str]) -> Result<BankOp, String> {
        let amount = |word: &str| {
            let found = word.parse().ok().filter(|amount: &u32| *amount > 0);
            found.ok_or_else(|| format!("{word:?} is not a whole number from 1 to {}", u32::MAX))
        };
        match words {
            ["deposit", word] => amount(word).map(BankOp::Deposit),
            ["withdraw", word] => amount(word).map(BankOp::Withdraw),
            ["interest", word] => match word.parse() {
                Ok(percent) => Ok(BankOp::Interest(percent)),
                Err(_) => Err(format!("{word:?} is not a whole number from 0 to {}", u8::MAX)),
            },
            _ => Err(usage::<Self>()),
        }
    }

    fn parse_query(words: &[&str]) -> Result<(), String> {
        matches!(words, [] | ["balance"]).then_some(()).ok_or_else(usage::<Self>)
    }

    fn render(answer: &i64) -> String {
        answer.to_string()
    }
}

impl Syntax for OrSet {
    const USAGE: &str = "update add ELEMENT | remove ELEMENT\nquery elements";

    fn parse_update(words: &[&str]) -> Result<OrSetOp, String> {
        match words {
            ["add", element] => Ok(OrSetOp::Add(element.to_string())),
            ["remove", element] => Ok(OrSetOp::Remove(element.to_string())),
            _ => Err(usage::<Self>()),
        }
    }

    fn parse_query(words: &[&str]) -> Result<(), String> {
        matches!(words, [] | ["elements"]).then_some(()).ok_or_else(usage::<Self>)
    }

    fn render(answer: &Self::Answer) -> String {
        answer.iter().map(String::as_str).collect::<Vec<_>>().join("\n")
    }

    fn is_nothing(answer: &Self::Answer) -> bool {
        answer.is_empty()
    }
}

impl Syntax for BulletinBoard {
    const USAGE: &str = "update post TEXT | reply ID TEXT\nquery posts";

    fn parse_update(words: &[&str]) -> Result<Post, String> {
        match words {
            ["post", text] => Ok(Post::new(*text)),
            ["reply", id, text] => match id.parse() {
                Ok(id) => Ok(Post::reply(id, *text)),
                Err(_) => {
                    Err(format!("{id:?} names no post; `query posts` shows their names in ()"))
                }
            },
            _ => Err(usage::<Self>()),
        }
    }

    fn parse_query(words: &[&str]) -> Result<(), String> {
        matches!(words, [] | ["posts"]).then_some(()).ok_or_else(usage::<Self>)
    }

    fn render(answer: &Self::Answer) -> String {
        let line = |shown: &crate::services::Shown| {
            format!("{}{}  ({})", "  ".repeat(shown.depth), shown.text, shown.id)
        };
        answer.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    fn afterthought(op: &Post) -> Option<()> {
        op.reply_to.map(|_| ())
    }

    fn remark(op: &Post, answer: &Self::Answer) -> Option<String> {
        let to = op.reply_to.filter(|to| answer.iter().all(|shown| shown.id != *to))?;
        Some(format!(
            "this replica does not have post {to} yet; the reply appears when the post arrives"
        ))
    }

    fn is_nothing(answer: &Self::Answer) -> bool {
        answer.is_empty()
    }
}

fn usage<S: Syntax>() -> String {
    format!(
        "invalid request; the service {} accepts:\n  {}",
        S::name(),
        S::USAGE.replace('\n', "\n  ")
    )
}

fn no_number(word: &str) -> String {
    format!("{word:?} is not a whole number from {} to {}", i64::MIN, i64::MAX)
}
