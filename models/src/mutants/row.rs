//! The type and the syntax of a row in the table of seeded bugs.

use super::{deployed::Slip, mutant::Mutant};
use chinwag::protocol::Rules;

/// A seeded bug, by the kind of check that finds it.
#[derive(Clone, Copy, Debug)]
pub enum Bug {
    /// A bug that the models study.
    Model(Mutant),
    /// The name and the rules of a bug that a test finds.
    Test(&'static str, &'static Rules),
    /// The name and the change of a bug that the simulator finds.
    Simulator(&'static str, Slip),
}

macro_rules! bugs {
    ($($($text:literal,)+ { $($change:tt)* } $(on $disk:expr)? => $by:ident $(($($arg:tt)*))?;)*) => {
        &[$(bugs!(@row $by $(($($arg)*))?, $($text,)+ { $($change)* } $($disk)?)),*]
    };
    (@row simulator, $name:literal, { $($slip:tt)* }) => { Bug::Simulator($name, Slip::$($slip)*) };
    (@row test, $name:literal, $rules:tt) => { Bug::Test($name, bugs!(@rules $rules)) };
    (@row $fate:ident $args:tt, $name:literal, $slip:literal, $rules:tt $($disk:expr)?) => {
        Bug::Model(Mutant {
            name: $name,
            slip: $slip,
            rules: bugs!(@rules $rules),
            disk: bugs!(@disk $($disk)?),
            fate: bugs!(@$fate $args),
        })
    };
    (@rules { $($rule:ident: $is:expr),* }) => { &Rules { $($rule: $is,)* ..STANDARD } };
    (@disk) => { Disk::Honest };
    (@disk $disk:expr) => { $disk };
    (@dies($model:literal, $by:literal)) => { Fate::Dies { model: $model, by: $by } };
    (@equivalent($why:literal)) => { Fate::Equivalent($why) };
}
