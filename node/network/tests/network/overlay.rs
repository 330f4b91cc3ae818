//! Pod traffic between nodes.
