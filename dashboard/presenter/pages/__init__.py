"""A module or a package for each page. `dashboard.screen.pages` has their keys, under the same names."""
