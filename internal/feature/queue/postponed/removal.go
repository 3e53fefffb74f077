package postponed

// removes implements stores.Kind.Removes.
func removes(command []byte) bool { return len(command) > 1 && op(command[1]) == opTrim }
