//! Tests of the models and of the program `check`.

mod actors;
