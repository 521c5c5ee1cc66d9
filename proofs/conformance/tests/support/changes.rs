//! Changes of the extracted functions, for the reverse test: the protocol is correct, and the proved function
//! is changed.

use chinwag_conformance::{Oracle, Program};
use serde_json::{Value, json};

/// A change of one extracted function. The inserted term is a constructor without arguments, or a variable.
#[derive(Clone, Copy)]
pub enum Change {
    /// Replaces the whole body by this term.
    Body(&'static str, &'static str),
    /// Replaces each call of another function by this term.
    Call(&'static str, &'static str, &'static str),
    /// Replaces each call of another function by its last argument.
    Skip(&'static str, &'static str),
}

/// Returns an oracle whose functions have these changes.
pub fn changed(changes: &[Change]) -> Oracle {
    let text = include_str!("../../../extracted/core.json");
    let mut file: Value = serde_json::from_str(text).expect("it is JSON");

    for change in changes {
        match *change {
            Change::Body(name, body) => function(&mut file, name)["body"] = term(body),
            Change::Call(name, callee, with) => {
                let put = |_: &Value| term(with);
                assert!(replace(function(&mut file, name), callee, &put) > 0, "{callee}");
            }
            Change::Skip(name, callee) => {
                let last = |arguments: &Value| {
                    let arguments = arguments.as_array().expect("a list");
                    arguments.last().expect("it has some").clone()
                };
                assert!(replace(function(&mut file, name), callee, &last) > 0, "{callee}");
            }
        }
    }

    let program = Program::parse(&file.to_string()).expect("the change is well formed");
    Oracle::from_program(program).expect("all handlers are there")
}

fn function<'a>(file: &'a mut Value, name: &str) -> &'a mut Value {
    let declarations = file["declarations"].as_array_mut().expect("a list");
    let groups = declarations.iter_mut().flat_map(|declaration| {
        if declaration["what"] == "decl:fixgroup" {
            declaration["fixlist"].as_array_mut().expect("a list").iter_mut().collect()
        } else {
            vec![declaration]
        }
    });

    let mut named = groups.filter(|function| function["name"] == name);
    &mut named.next().unwrap_or_else(|| panic!("there is no {name}"))["value"]
}

fn term(word: &str) -> Value {
    if word.starts_with(char::is_uppercase) {
        json!({"what": "expr:constructor", "name": word, "args": []})
    } else {
        json!({"what": "expr:rel", "name": word})
    }
}

/// Replaces each call of a function. Returns the number of calls.
fn replace(term: &mut Value, callee: &str, put: &dyn Fn(&Value) -> Value) -> usize {
    let is_call = term["what"] == "expr:apply" && term["func"]["name"] == callee;
    if is_call {
        *term = put(&term["args"]);
        return 1;
    }

    let parts: Vec<_> = match term {
        Value::Array(items) => items.iter_mut().collect(),
        Value::Object(fields) => fields.values_mut().collect(),
        _ => Vec::new(),
    };
    parts.into_iter().map(|part| replace(part, callee, put)).sum()
}
