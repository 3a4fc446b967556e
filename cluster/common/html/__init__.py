"""The templates and the axes of all HTML pages and SVG charts."""
