"""Learners on other machines: keys, standalone learners, several hosts, Ray."""
