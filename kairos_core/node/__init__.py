"""One node as a state machine: messages, timers and observations in; one `Ready` value out. No I/O."""
