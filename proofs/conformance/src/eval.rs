//! A call-by-value interpreter for the functions that Coq extracts, which `program.rs` has parsed. Tail calls
//! use no stack.

use crate::{
    error::Error,
    program::{Arithmetic, Pattern, Program, Term},
    value::{Binding, Closure, CoqValue, Scope, TermId, Value},
};
use std::rc::Rc;

/// Maximum number of terms that one call may evaluate.
pub const STEPS_MAX: u64 = 20_000_000;

/// Maximum depth of nested evaluations. In a release build, the stack of a thread (2 MiB) has room for
/// several times as many.
pub const DEPTH_MAX: u64 = 1_000;

/// The number of steps and of nesting levels that an evaluation may still use.
struct Budget {
    steps: u64,
    depth: u64,
    depth_max: u64,
}

impl Program {
    /// Calls the function with the index that [`Program::find`] returned.
    ///
    /// # Errors
    ///
    /// If the evaluation exceeds [`STEPS_MAX`] or `depth_max`, or an argument has the wrong type.
    pub(crate) fn call(
        &self,
        function: usize,
        arguments: Vec<Value>,
        depth_max: u64,
    ) -> Result<Value, Error> {
        let mut budget = Budget { steps: STEPS_MAX, depth: depth_max, depth_max };
        let function = self.eval(self.globals[function], None, &mut budget)?;
        match self.enter(function, arguments, &mut budget)? {
            Entered::Done(value) => Ok(value),
            Entered::Body(body, scope) => self.eval(body, scope, &mut budget),
        }
    }

    /// Evaluates a term, and counts one level of nesting against the budget.
    fn eval(&self, term: TermId, scope: Scope, budget: &mut Budget) -> Result<Value, Error> {
        if budget.depth == 0 {
            return Err(Error::Limit {
                what: "evaluations within each other",
                max: budget.depth_max,
            });
        }

        budget.depth -= 1;
        let value = self.eval_loop(term, scope, budget);
        budget.depth += 1;
        value
    }

    /// Evaluates a term in a loop, in which a tail call replaces the current term and scope.
    fn eval_loop(
        &self,
        mut term: TermId,
        mut scope: Scope,
        budget: &mut Budget,
    ) -> Result<Value, Error> {
        loop {
            if budget.steps == 0 {
                return Err(TOO_LONG);
            }
            budget.steps -= 1;

            match &self.terms[term as usize] {
                Term::Variable(index) => return lookup(&scope, *index),
                Term::Global(global) => {
                    term = self.globals[*global];
                    scope = None;
                }
                Term::Apply(function, arguments) => {
                    if let Some(body) = self.direct_call_body(*function, arguments.len()) {
                        let mut inner = None;
                        for argument in arguments {
                            inner = bind(self.eval_operand(*argument, &scope, budget)?, inner);
                        }
                        term = body;
                        scope = inner;
                        continue;
                    }

                    let function = self.eval_operand(*function, &scope, budget)?;
                    let arguments = self.eval_all(arguments, &scope, budget)?;
                    match self.enter(function, arguments, budget)? {
                        Entered::Done(value) => return Ok(value),
                        Entered::Body(body, inner) => {
                            term = body;
                            scope = inner;
                        }
                    }
                }
                Term::Lambda(arity, body) => {
                    let arity = *arity;
                    let body = *body;
                    let given = Vec::new();
                    let closure = Closure { arity, body, scope, given };
                    return Ok(Value::Function(Rc::new(closure)));
                }
                Term::Make(tag, arguments) if arguments.is_empty() => {
                    return Ok(Value::Constructor(*tag, self.no_fields.clone()));
                }
                Term::Make(tag, arguments) => {
                    let arguments = self.eval_all(arguments, &scope, budget)?;
                    return Ok(Value::Constructor(*tag, arguments.into()));
                }
                Term::Zero => return Ok(Value::Number(0)),
                Term::Successor(number) => {
                    let number = self.eval(*number, scope, budget)?;
                    return successor(&number);
                }
                Term::Field(record, index) => {
                    return field(&self.eval_operand(*record, &scope, budget)?, *index);
                }
                Term::Let(bound, body) => {
                    let value = self.eval_operand(*bound, &scope, budget)?;
                    term = *body;
                    scope = bind(value, scope);
                }
                Term::Arithmetic(function) => {
                    return compute(*function, &lookup(&scope, 1)?, &lookup(&scope, 0)?);
                }
                Term::Case(subject, cases) => {
                    let value = self.eval_operand(*subject, &scope, budget)?;
                    (term, scope) = match_case(&value, cases, scope)?;
                }
            }
        }
    }

    /// Returns the body of a named function that takes exactly this many arguments. Most calls are of this
    /// kind, and they need no closure.
    fn direct_call_body(&self, function: TermId, arguments: usize) -> Option<TermId> {
        let Term::Global(global) = self.terms[function as usize] else { return None };
        match self.terms[self.globals[global] as usize] {
            Term::Lambda(arity, body) if arity == arguments => Some(body),
            _ => None,
        }
    }

    fn eval_all(
        &self,
        terms: &[TermId],
        scope: &Scope,
        budget: &mut Budget,
    ) -> Result<Vec<Value>, Error> {
        let mut values = Vec::with_capacity(terms.len());
        for term in terms {
            values.push(self.eval_operand(*term, scope, budget)?);
        }
        Ok(values)
    }

    /// Evaluates a part of a term. Most parts are variables, which need no nested evaluation.
    #[inline]
    fn eval_operand(
        &self,
        term: TermId,
        scope: &Scope,
        budget: &mut Budget,
    ) -> Result<Value, Error> {
        match self.terms[term as usize] {
            Term::Variable(index) => lookup(scope, index),
            _ => self.eval(term, scope.clone(), budget),
        }
    }

    /// Applies a function to arguments. With too few arguments, the result is a function that waits for the
    /// rest. With too many, the result of the function is applied to the rest.
    fn enter(
        &self,
        mut function: Value,
        mut arguments: Vec<Value>,
        budget: &mut Budget,
    ) -> Result<Entered, Error> {
        loop {
            if let Value::Native(function) = &function {
                return function(&arguments).map(Entered::Done);
            }
            let Value::Function(closure) = &function else {
                return Err(function.shape_error("a function"));
            };

            let Closure { arity, body, .. } = **closure;
            let missing = arity - closure.given.len();
            let rest = arguments.split_off(missing.min(arguments.len()));

            if arguments.len() < missing {
                let given = closure.given.iter().cloned().chain(arguments).collect();
                let scope = closure.scope.clone();
                let waiting = Closure { arity, body, scope, given };
                return Ok(Entered::Done(Value::Function(Rc::new(waiting))));
            }

            let given = closure.given.iter().cloned().chain(arguments);
            let scope = given.fold(closure.scope.clone(), |scope, value| bind(value, scope));
            if rest.is_empty() {
                return Ok(Entered::Body(body, scope));
            }

            function = self.eval(body, scope, budget)?;
            arguments = rest;
        }
    }
}

/// The result of applying a function to arguments.
enum Entered {
    Done(Value),
    /// The body of the function, which remains to be evaluated.
    Body(TermId, Scope),
}

const TOO_LONG: Error = Error::Limit { what: "steps", max: STEPS_MAX };

fn bind(value: Value, outer: Scope) -> Scope {
    Some(Rc::new(Binding { value, outer }))
}

/// Returns the value of a variable. Index 0 is the innermost binding.
fn lookup(scope: &Scope, index: usize) -> Result<Value, Error> {
    let unbound = || Error::Shape { expected: "a variable", found: "nothing".into() };
    let mut bound = scope.as_ref().ok_or_else(unbound)?;
    for _ in 0..index {
        bound = bound.outer.as_ref().ok_or_else(unbound)?;
    }
    Ok(bound.value.clone())
}

fn field(record: &Value, index: usize) -> Result<Value, Error> {
    match record {
        Value::Constructor(_, fields) if index < fields.len() => Ok(fields[index].clone()),
        _ => Err(record.shape_error("a record")),
    }
}

fn successor(value: &Value) -> Result<Value, Error> {
    let Value::Number(number) = value else { return Err(value.shape_error("a number")) };
    let next = number.checked_add(1);
    next.map(Value::Number).ok_or_else(|| value.shape_error("a number with a successor"))
}

fn compute(function: Arithmetic, a: &Value, b: &Value) -> Result<Value, Error> {
    let (Value::Number(x), Value::Number(y)) = (a, b) else {
        return Err(if matches!(a, Value::Number(_)) { b } else { a }.shape_error("a number"));
    };

    let too_large = || a.shape_error("a number whose sum with the other one fits in 128 bits");
    Ok(match function {
        Arithmetic::Add => Value::Number(x.checked_add(*y).ok_or_else(too_large)?),
        Arithmetic::Subtract => Value::Number(x.saturating_sub(*y)),
        Arithmetic::Equal => (x == y).encode(),
        Arithmetic::AtMost => (x <= y).encode(),
        Arithmetic::Less => (x < y).encode(),
        Arithmetic::Max => Value::Number(*x.max(y)),
        Arithmetic::Min => Value::Number(*x.min(y)),
    })
}

/// Returns the first case that matches the value, with its variables bound.
fn match_case(
    value: &Value,
    cases: &[(Pattern, TermId)],
    scope: Scope,
) -> Result<(TermId, Scope), Error> {
    for (pattern, body) in cases {
        match (pattern, value) {
            (Pattern::Any, _) | (Pattern::Zero, Value::Number(0)) => return Ok((*body, scope)),
            (Pattern::Successor, Value::Number(number)) if *number > 0 => {
                return Ok((*body, bind(Value::Number(number - 1), scope)));
            }
            (Pattern::Made(tag), Value::Constructor(found, fields)) if tag == found => {
                let bound = fields.iter().cloned();
                return Ok((*body, bound.fold(scope, |scope, value| bind(value, scope))));
            }
            _ => {}
        }
    }

    Err(value.shape_error("one of the cases"))
}

#[cfg(test)]
mod tests {
    use super::{DEPTH_MAX, STEPS_MAX};
    use crate::{
        error::Error,
        program::{ARITHMETIC, Program},
        value::{CoqValue, Value},
    };
    use std::assert_matches;

    fn extracted() -> Program {
        let text = include_str!("../../extracted/core.json");
        Program::parse(text).expect("the checked-in functions can be read")
    }

    fn call_in(program: &Program, function: &str, arguments: Vec<Value>) -> Result<Value, Error> {
        program.call(program.find(function).expect("the function exists"), arguments, DEPTH_MAX)
    }

    fn call(function: &str, arguments: Vec<Value>) -> Result<Value, Error> {
        call_in(&extracted(), function, arguments)
    }

    /// Native arithmetic replaces extracted functions, so every comparison relies on their agreement.
    #[test]
    fn native_arithmetic_equals_the_extracted_functions() {
        let extracted = extracted();
        let native = self::extracted().with_native_arithmetic().expect("all functions exist");

        for (function, _) in ARITHMETIC {
            for (a, b) in (0..12_u64).flat_map(|a| (0..12_u64).map(move |b| (a, b))) {
                let [proved, found] = [&extracted, &native].map(|program| {
                    let result = call_in(program, function, vec![a.encode(), b.encode()]);
                    format!("{:?}", result.expect("two small numbers are computed"))
                });
                assert_eq!(found, proved, "{function} {a} {b}");
            }
        }
    }

    #[test]
    fn native_arithmetic_computes_large_numbers() {
        let native = extracted().with_native_arithmetic().expect("all functions exist");
        let evaluate = |function, a: u64, b: u64| {
            let result = call_in(&native, function, vec![a.encode(), b.encode()]);
            format!("{:?}", result.expect("64-bit numbers are computed"))
        };
        let large = u64::MAX;
        let small = 1 << 32;

        assert_eq!(evaluate("add", large, large), (2 * u128::from(large)).to_string());
        assert_eq!(evaluate("sub", large, small), (large - small).to_string());
        assert_eq!(evaluate("ltb", small - 1, small), "True of 0 fields");
        assert_eq!(evaluate("eqb", 256, 0), "False of 0 fields");
    }

    #[test]
    fn lists_survive_translation() {
        let pairs = vec![((1, 2), vec![true, false]), ((3, 4), vec![])];
        let nothing = Vec::<u64>::new();

        let joined = call("app", vec![pairs.encode(), nothing.encode()]).expect("it ends");

        assert_eq!(Vec::decode(&joined), Ok(pairs));
    }

    #[test]
    #[cfg_attr(debug_assertions, ignore = "needs the small stack frames of --release")]
    fn deep_or_long_evaluation_is_an_error() {
        let long = vec![0_u64; 5_000];
        let deep = call("length", vec![long.encode()]).expect_err("it is too deep");
        assert_matches!(deep, Error::Limit { max: DEPTH_MAX, .. });

        let endless = call("eqb", vec![u64::MAX.encode(), u64::MAX.encode()]);
        let endless = endless.expect_err("it takes too long");
        assert_matches!(endless, Error::Limit { max: STEPS_MAX, .. });
    }

    #[test]
    fn arguments_of_another_type_are_an_error() {
        let wrong = call("length", vec![7_u64.encode()]).expect_err("a number is no list");
        assert_eq!(wrong.to_string(), "expected one of the cases, found 7");
    }
}
