"""What makes the reference pages and the site. None of it is part of the installed packages."""
