//! Whole runs of the simulator.

mod byzantine;
mod copies;
mod eventual_spaces;
mod far;
mod lab;
mod locality;
mod manual;
mod modes;
mod plans;
mod residency;
mod scale;
mod sweeps;
