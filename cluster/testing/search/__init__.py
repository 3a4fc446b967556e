"""Searches a system for bugs with many short, different runs (`raftdeck test --search`).

This is swarm testing (Groce et al., ISSTA 2012): each run has only a few *ingredients*, so the system is mostly up, and
no fault masks another. Every run is an ordinary scenario, and the search only reads its evidence.

    ingredients  the names of what a run can have
    space        what can be drawn for these nodes, and the plan of a drawn run
    episodes     the steps of one fault, with the history of its victim
    points       the crash points that runs have seen
    goals        what a search wants to reach, and how often it has
    draw         the next run: what has been reached least
    state        what the search knows; it is stored after each run
    failures     groups failures by symptom, and finds the ingredient to leave out
    last_words   the error with which a node has crashed
    runs         plays several runs at once, and keeps the time
    triage       repeats a run that has failed, and shrinks it at the end
    campaign     the loop, within its time limit
    session      the directory of a search, its lock, and the alarm at its time limit
    report       text, JSON and JUnit
"""
