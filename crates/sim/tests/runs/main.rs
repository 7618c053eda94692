//! Whole runs of the simulator.

mod eventual_spaces;
mod lab;
mod modes;
mod stage;
mod sweeps;
