//! Checks of the repository itself: layers, documents and dependencies. They read source
//! files and start no node.

mod documents;
mod errors;
mod layering;
mod native_code;
mod tiers;
