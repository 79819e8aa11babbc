"""The code of custom parts: capturing it as text, trusting that text, and loading it."""
