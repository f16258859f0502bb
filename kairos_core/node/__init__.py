"""One node as a state machine. It takes messages, timers and observations, and returns work as a `Ready`. No I/O."""
