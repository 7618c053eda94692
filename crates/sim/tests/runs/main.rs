//! Whole runs of the simulator.

mod eventual_spaces;
mod lab;
mod manual;
mod modes;
mod sweeps;
