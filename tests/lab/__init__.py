"""Tools for developers. The wheel omits them."""
