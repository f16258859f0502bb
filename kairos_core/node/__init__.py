"""One node as a state machine. It takes messages, timers and observations, and returns the work to do. No I/O."""
