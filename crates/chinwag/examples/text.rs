//! A shared text: the CRDT library `yrs` merges the edits, and chinwag stores and spreads them.

use chinwag::{AppliedUpdate, Service, Timestamp, testing::Samples};
use serde::{Deserialize, Serialize};
use std::{fmt, process::ExitCode};
use yrs::{
    Doc, GetString, ReadTxn, StateVector, Text as _, TextRef, Transact, TransactionMut, Update,
    updates::decoder::Decode,
};

/// The name of the text in the document.
const TEXT: &str = "text";

/// A `yrs` document. It is serialized as a single edit that recreates the whole document.
#[derive(Default, Serialize, Deserialize)]
#[serde(into = "Edit", try_from = "Edit")]
struct Text(Doc);

/// An update of `yrs`, in version 1 of its encoding.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Edit(Vec<u8>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Query {
    /// The text as a reader sees it.
    Text,
    /// The whole document, from which an editor begins.
    Document,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Answer {
    Text(String),
    Document(Edit),
}

impl Service for Text {
    const NAME: &'static str = "text";
    type Op = Edit;
    type Query = Query;
    type Answer = Answer;

    fn validate(edit: &Edit) -> Result<(), String> {
        Self::try_from(edit.clone()).map(drop)
    }

    fn apply(&mut self, update: AppliedUpdate<'_, Edit>) {
        self.merge(update.op).expect("`validate` has accepted the edit");
    }

    fn answer(&self, query: &Query) -> Answer {
        match query {
            Query::Text => Answer::Text(self.text()),
            Query::Document => Answer::Document(self.whole()),
        }
    }

    // Replicas compare only their texts, because equal documents can have different encodings.
    fn comparable(&self, _: &Timestamp) -> Option<impl Serialize> {
        Some(self.text())
    }

    fn samples() -> Samples<Self> {
        let edits = |text: &Self, author: u64| {
            let end = u32::try_from(text.text().len()).expect("a sampled text is short");
            let mut edits = vec![
                text.edit(author, |text, change| text.insert(change, 0, &author.to_string())),
                text.edit(author, |text, change| text.insert(change, end, "!")),
            ];
            edits.extend(
                (end > 0)
                    .then(|| text.edit(author, |text, change| text.remove_range(change, 0, 1))),
            );
            edits
        };

        // Equal documents can have different encodings, so only their texts are compared.
        Samples::new()
            .operations_of(edits)
            .queries([Query::Text])
            .excluding(["Document"])
            .updates(3)
    }
}

impl Text {
    /// Runs `change` on a private copy of the document, and returns the resulting edit. Each editor must use
    /// a different `author` number.
    fn edit(&self, author: u64, change: impl FnOnce(&TextRef, &mut TransactionMut)) -> Edit {
        let own = Self(Doc::with_client_id(author));
        own.merge(&self.whole()).expect("a document can be copied");

        let text = own.0.get_or_insert_text(TEXT);
        let mut transaction = own.0.transact_mut();
        change(&text, &mut transaction);
        Edit(transaction.encode_update_v1())
    }

    fn merge(&self, edit: &Edit) -> Result<(), String> {
        let update =
            Update::decode_v1(&edit.0).map_err(|error| format!("no update of yrs: {error}"))?;
        self.0.transact_mut().apply_update(update).map_err(|error| error.to_string())
    }

    fn text(&self) -> String {
        self.0.get_or_insert_text(TEXT).get_string(&self.0.transact())
    }

    fn whole(&self) -> Edit {
        Edit(self.0.transact().encode_state_as_update_v1(&StateVector::default()))
    }
}

impl From<Text> for Edit {
    fn from(text: Text) -> Self {
        text.whole()
    }
}

impl TryFrom<Edit> for Text {
    type Error = String;

    fn try_from(edit: Edit) -> Result<Self, String> {
        let text = Self::default();
        text.merge(&edit).map(|()| text)
    }
}

/// Makes a deep copy. `Doc::clone` would share the data, but later edits must not affect a replica's clone.
impl Clone for Text {
    fn clone(&self) -> Self {
        Self::try_from(self.whole()).expect("a document can be copied")
    }
}

impl PartialEq for Text {
    fn eq(&self, other: &Self) -> bool {
        let versions = [self, other].map(|text| text.0.transact().state_vector());
        versions[0] == versions[1] && self.text() == other.text()
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text().fmt(f)
    }
}

fn main() -> ExitCode {
    chinwag_cli::run::<Text>()
}
