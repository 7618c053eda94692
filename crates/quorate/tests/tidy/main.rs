//! Checks of the repository itself: layers, bounds, documents and dependencies. They read source
//! files and start no node.

mod bounds;
mod documents;
mod errors;
mod layering;
mod native_code;
mod tiers;
