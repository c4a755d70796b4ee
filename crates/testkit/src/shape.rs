//! The shape of a test cluster. `KONTIKI_SHAPE=NODESxGROUPSxREPLICAS` replaces the default of every
//! test that does not depend on its shape.

const VARIABLE: &str = "KONTIKI_SHAPE";

/// The numbers of nodes, of data groups, and of replicas in each group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of data groups. A store with one is not sharded.
    pub groups: u32,
    /// The number of replicas of each data group.
    pub replicas: usize,
}

impl Shape {
    /// A shape in which every node lacks two groups.
    pub const WIDE: Self = Self { nodes: 5, groups: 5, replicas: 3 };

    /// Returns a shape with three replicas, or one on each node if there are fewer.
    pub fn new(nodes: usize, groups: u32) -> Self {
        Self { nodes, groups, replicas: nodes.min(3) }
    }

    /// Returns the shape that `KONTIKI_SHAPE` selects, or `self` if it is unset or empty.
    ///
    /// # Panics
    /// Panics if the variable is malformed.
    pub fn or_selected(self) -> Self {
        let Some(value) = std::env::var_os(VARIABLE).filter(|it| !it.is_empty()) else {
            return self;
        };
        value.to_str().and_then(Self::parse).unwrap_or_else(|| {
            panic!("{VARIABLE}={value:?} is not NODESxGROUPSxREPLICAS, such as 5x5x3")
        })
    }

    fn parse(text: &str) -> Option<Self> {
        let [nodes, groups, replicas] = text.split('x').collect::<Vec<_>>()[..] else {
            return None;
        };
        let (nodes, groups) = (nodes.parse().ok()?, groups.parse().ok()?);
        let replicas = replicas.parse().ok()?;
        (groups > 0 && (1..=nodes).contains(&replicas)).then_some(Self { nodes, groups, replicas })
    }

    /// Returns the flags for `kontiki up` and `kontiki chaos`.
    pub fn flags(self) -> [String; 3] {
        let Self { nodes, groups, replicas } = self;
        [format!("--nodes={nodes}"), format!("--groups={groups}"), format!("--replicas={replicas}")]
    }

    /// Reorders nodes that are sorted by id, so that the first lacks group 1 if any node does. Most
    /// tests connect to the first node, and group 1 starts on the nodes with the lowest ids.
    pub fn put_gateway_first<T>(self, nodes: &mut [T]) {
        if self.replicas < self.nodes {
            nodes.reverse();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_possible_shapes() {
        assert_eq!(Shape::parse("5x5x3"), Some(Shape::WIDE));
        assert_eq!(Shape::parse("4x1x2"), Some(Shape { nodes: 4, groups: 1, replicas: 2 }));
        for text in ["5", "5x5", "5x5x3x1", "3x3x5", "3x0x3", "3x3x0", "fivex5x3"] {
            assert_eq!(Shape::parse(text), None, "{text}");
        }
    }
}
