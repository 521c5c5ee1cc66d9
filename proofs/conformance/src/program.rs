//! Parses the functions that Coq extracts as JSON into terms, which `eval.rs` evaluates.

use crate::{
    error::Error,
    value::{CONSTRUCTORS, Tag, TermId, Value},
};
use serde_json::Value as Json;
use std::{collections::HashMap, rc::Rc};

/// Maximum size of a file of extracted functions, in bytes.
pub const FILE_BYTES_MAX: usize = 4 << 20;

/// Maximum number of terms in a program, far below the range of a `TermId`.
pub const TERMS_MAX: usize = 1 << 20;

/// An expression of the extracted language. Variables are de Bruijn indices: 0 is the innermost binding.
pub(crate) enum Term {
    Variable(usize),
    Global(usize),
    Apply(TermId, Box<[TermId]>),
    /// A function, with its number of parameters and its body.
    Lambda(usize, TermId),
    /// Applies a constructor to its arguments.
    Make(Tag, Box<[TermId]>),
    Zero,
    Successor(TermId),
    Case(TermId, Box<[(Pattern, TermId)]>),
    /// Selects one field of a record. Coq extracts this as a case, which would bind all fields.
    Field(TermId, usize),
    Let(TermId, TermId),
    /// Applies the function to the two innermost variables.
    Arithmetic(Arithmetic),
}

/// A function of two natural numbers that the evaluator computes with machine integers. Coq's numbers are
/// unary, so the extracted function takes time proportional to its arguments.
#[derive(Clone, Copy)]
pub(crate) enum Arithmetic {
    Add,
    Subtract,
    Equal,
    AtMost,
    Less,
    Max,
    Min,
}

/// The name of each arithmetic function in Coq.
pub(crate) const ARITHMETIC: [(&str, Arithmetic); 7] = [
    ("add", Arithmetic::Add),
    ("sub", Arithmetic::Subtract),
    ("eqb", Arithmetic::Equal),
    ("leb", Arithmetic::AtMost),
    ("ltb", Arithmetic::Less),
    ("max", Arithmetic::Max),
    ("min", Arithmetic::Min),
];

pub(crate) enum Pattern {
    /// Matches this constructor, and binds its arguments.
    Made(Tag),
    Zero,
    Successor,
    Any,
}

/// The extracted functions.
pub struct Program {
    pub(crate) terms: Vec<Term>,
    pub(crate) globals: Vec<TermId>,
    /// The empty list of arguments, which all constructors without arguments share.
    pub(crate) no_fields: Rc<[Value]>,
    names: HashMap<String, usize>,
}

impl Program {
    /// Reads a file of extracted functions.
    ///
    /// # Errors
    ///
    /// If the text is not JSON in the form that Coq writes, or uses constructors that this crate does not
    /// know.
    pub fn parse(text: &str) -> Result<Program, Error> {
        if text.len() > FILE_BYTES_MAX {
            return Err(Error::File(format!("more than {FILE_BYTES_MAX} bytes")));
        }
        let file: Json = serde_json::from_str(text).map_err(|e| Error::File(e.to_string()))?;

        let mut functions = Vec::new();
        let mut constructors = Vec::new();
        for declaration in list_field(&file, "declarations", "module")? {
            let name = declaration["name"].as_str().unwrap_or("a fixpoint");
            match string_field(declaration, "what", name)? {
                "decl:type" => {}
                "decl:ind" => constructors.extend(list_field(declaration, "constructors", name)?),
                "decl:term" => functions.push((name, &declaration["value"])),
                "decl:fixgroup" => {
                    for item in list_field(declaration, "fixlist", name)? {
                        functions.push((string_field(item, "name", name)?, &item["value"]));
                    }
                }
                other => {
                    return Err(program_error(
                        name,
                        format!("a declaration `{other}` is not known"),
                    ));
                }
            }
        }
        check_constructors(&constructors)?;

        let indices = functions.iter().enumerate().map(|(i, (name, _))| (String::from(*name), i));
        let names: HashMap<_, _> = indices.collect();
        if names.len() < functions.len() {
            return Err(program_error("module", "two functions have one name".into()));
        }

        let mut program =
            Program { terms: Vec::new(), globals: Vec::new(), no_fields: Rc::from([]), names };
        for (name, body) in functions {
            let mut parser = TermParser { program: &mut program, name, scope: Vec::new() };
            let root = parser.term(body)?;
            program.globals.push(root);
        }
        Ok(program)
    }

    /// Replaces the extracted arithmetic with [`Arithmetic`], so that large numbers can be compared.
    pub(crate) fn with_native_arithmetic(mut self) -> Result<Program, Error> {
        for (name, function) in ARITHMETIC {
            let index = self.find(name)?;
            let body = self.add(Term::Arithmetic(function))?;
            self.globals[index] = self.add(Term::Lambda(2, body))?;
        }
        Ok(self)
    }

    /// Returns the index of the function with this name.
    pub(crate) fn find(&self, name: &str) -> Result<usize, Error> {
        let found = self.names.get(name).copied();
        found.ok_or_else(|| program_error(name, "there is no such function".into()))
    }

    fn add(&mut self, term: Term) -> Result<TermId, Error> {
        if self.terms.len() >= TERMS_MAX {
            return Err(Error::Limit { what: "terms", max: TERMS_MAX as u64 });
        }
        self.terms.push(term);
        Ok(self.terms.len() as TermId - 1)
    }
}

/// Checks that the file declares exactly the constructors that this crate knows, with the same arities.
fn check_constructors(found: &[&Json]) -> Result<(), Error> {
    let numbers = [("O", 0), ("S", 1)];
    for constructor in found {
        let name = string_field(constructor, "name", "constructors")?;
        let arity = list_field(constructor, "argtypes", name)?.len();
        if !CONSTRUCTORS.contains(&(name, arity)) && !numbers.contains(&(name, arity)) {
            return Err(program_error(
                name,
                format!("no constructor with {arity} arguments is known"),
            ));
        }
    }

    let known = CONSTRUCTORS.len() + numbers.len();
    if found.len() != known {
        return Err(program_error("constructors", format!("{} of {known} are there", found.len())));
    }
    Ok(())
}

/// Parses the body of one function.
struct TermParser<'a> {
    program: &'a mut Program,
    name: &'a str,
    /// The names of the variables, innermost last.
    scope: Vec<String>,
}

impl TermParser<'_> {
    fn term(&mut self, json: &Json) -> Result<TermId, Error> {
        let name = self.name;
        let term = match string_field(json, "what", name)? {
            "expr:rel" => Term::Variable(self.variable(string_field(json, "name", name)?)?),
            "expr:global" => Term::Global(self.program.find(string_field(json, "name", name)?)?),
            "expr:apply" => {
                let function = self.term(&json["func"])?;
                Term::Apply(function, self.terms(list_field(json, "args", name)?)?)
            }
            "expr:lambda" => {
                let names = argument_names(json, name)?;
                let arity = names.len();
                // Coq writes a constant as a function without parameters.
                if arity == 0 {
                    return self.term(&json["body"]);
                }
                Term::Lambda(arity, self.term_with_bindings(names, &json["body"])?)
            }
            "expr:let" => {
                let bound = self.term(&json["nameval"])?;
                let names = vec![string_field(json, "name", name)?.to_owned()];
                Term::Let(bound, self.term_with_bindings(names, &json["body"])?)
            }
            "expr:constructor" => self.constructor(json)?,
            "expr:case" => {
                let subject = self.term(&json["expr"])?;
                let cases = list_field(json, "cases", name)?.iter().map(|case| self.case(case));
                let cases = cases.collect::<Result<Box<[_]>, _>>()?;
                match self.selected_field(&cases) {
                    Some(field) => Term::Field(subject, field),
                    None => Term::Case(subject, cases),
                }
            }
            other => {
                return Err(program_error(name, format!("an expression `{other}` is not known")));
            }
        };

        self.program.add(term)
    }

    fn constructor(&mut self, json: &Json) -> Result<Term, Error> {
        let arguments = self.terms(list_field(json, "args", self.name)?)?;
        let constructor = string_field(json, "name", self.name)?;
        match (constructor, &arguments[..]) {
            ("O", []) => Ok(Term::Zero),
            ("S", [number]) => Ok(Term::Successor(*number)),
            _ => Ok(Term::Make(self.tag(constructor, arguments.len())?, arguments)),
        }
    }

    fn case(&mut self, json: &Json) -> Result<(Pattern, TermId), Error> {
        let pattern = &json["pat"];
        match string_field(pattern, "what", self.name)? {
            "pat:wild" => Ok((Pattern::Any, self.term(&json["body"])?)),
            "pat:constructor" => {
                let names = argument_names(pattern, self.name)?;
                let matched = match (string_field(pattern, "name", self.name)?, names.len()) {
                    ("O", 0) => Pattern::Zero,
                    ("S", 1) => Pattern::Successor,
                    (constructor, arity) => Pattern::Made(self.tag(constructor, arity)?),
                };
                Ok((matched, self.term_with_bindings(names, &json["body"])?))
            }
            other => Err(program_error(self.name, format!("a pattern `{other}` is not known"))),
        }
    }

    /// Returns the index of a field, if there is only one case and it returns that field.
    fn selected_field(&self, cases: &[(Pattern, TermId)]) -> Option<usize> {
        let [(Pattern::Made(tag), body)] = cases else { return None };
        let Term::Variable(index) = self.program.terms[*body as usize] else { return None };
        CONSTRUCTORS[usize::from(tag.0)].1.checked_sub(index + 1)
    }

    /// Parses `body` with the variables `names` added to the scope.
    fn term_with_bindings(&mut self, names: Vec<String>, body: &Json) -> Result<TermId, Error> {
        let outside = self.scope.len();
        self.scope.extend(names);
        let body = self.term(body);
        self.scope.truncate(outside);
        body
    }

    fn terms(&mut self, list: &[Json]) -> Result<Box<[TermId]>, Error> {
        list.iter().map(|json| self.term(json)).collect()
    }

    fn variable(&self, name: &str) -> Result<usize, Error> {
        let index = self.scope.iter().rev().position(|bound| bound == name);
        index.ok_or_else(|| program_error(self.name, format!("nothing binds `{name}`")))
    }

    fn tag(&self, name: &str, arity: usize) -> Result<Tag, Error> {
        let index = CONSTRUCTORS.iter().position(|known| *known == (name, arity));
        let index = index
            .ok_or_else(|| program_error(self.name, format!("`{name}` with {arity} arguments")))?;
        Ok(Tag(index as u16))
    }
}

fn program_error(declaration: &str, what: String) -> Error {
    Error::Program { declaration: declaration.into(), what }
}

fn string_field<'a>(json: &'a Json, key: &str, declaration: &str) -> Result<&'a str, Error> {
    json[key].as_str().ok_or_else(|| program_error(declaration, format!("no text `{key}`")))
}

fn list_field<'a>(json: &'a Json, key: &str, declaration: &str) -> Result<&'a Vec<Json>, Error> {
    json[key].as_array().ok_or_else(|| program_error(declaration, format!("no list `{key}`")))
}

fn argument_names(json: &Json, declaration: &str) -> Result<Vec<String>, Error> {
    let name = |json: &Json| json.as_str().map(str::to_owned);
    let names = list_field(json, "argnames", declaration)?.iter().map(name).collect::<Option<_>>();
    names.ok_or_else(|| program_error(declaration, "the name of a variable is no text".into()))
}
