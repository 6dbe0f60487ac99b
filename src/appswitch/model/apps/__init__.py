"""Values and decisions for applications and opened ports: the tags of a part, links, and the focus."""
