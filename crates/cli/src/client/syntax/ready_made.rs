//! The command-line syntax of the ready-made services, except for the store, which is in `store.rs`.

use super::{Syntax, not_a_number, usage};
use chinwag_service::demos::{
    BankAccount, BankOp, BulletinBoard, Counter, OrSet, OrSetOp, Post, Shown,
};

impl Syntax for Counter {
    const USAGE: &str = "update add NUMBER\nquery value";

    fn parse_update(words: &[&str]) -> Result<i64, String> {
        match words {
            ["add", amount] => amount.parse().map_err(|_| not_a_number(amount)),
            _ => Err(usage::<Self>()),
        }
    }

    fn parse_query(words: &[&str]) -> Result<(), String> {
        match words {
            [] | ["value"] => Ok(()),
            _ => Err(usage::<Self>()),
        }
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
        match words {
            [] | ["balance"] => Ok(()),
            _ => Err(usage::<Self>()),
        }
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
        match words {
            [] | ["elements"] => Ok(()),
            _ => Err(usage::<Self>()),
        }
    }

    fn render(answer: &Self::Answer) -> String {
        answer.iter().map(String::as_str).collect::<Vec<_>>().join("\n")
    }

    fn is_empty(answer: &Self::Answer) -> bool {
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
        match words {
            [] | ["posts"] => Ok(()),
            _ => Err(usage::<Self>()),
        }
    }

    fn render(answer: &Self::Answer) -> String {
        let line =
            |shown: &Shown| format!("{}{}  ({})", "  ".repeat(shown.depth), shown.text, shown.id);
        answer.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    fn follow_up_query(op: &Post) -> Option<()> {
        op.reply_to.map(|_| ())
    }

    fn warning(op: &Post, answer: &Self::Answer) -> Option<String> {
        let to = op.reply_to.filter(|to| answer.iter().all(|shown| shown.id != *to))?;
        Some(format!(
            "this replica does not have post {to} yet; the reply appears when the post arrives"
        ))
    }

    fn is_empty(answer: &Self::Answer) -> bool {
        answer.is_empty()
    }
}
