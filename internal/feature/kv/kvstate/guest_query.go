package kvstate

// UnwrapQuery returns the query that a request passes to the store's scheduler, or nil.
func UnwrapQuery(request []byte) []byte {
	if len(request) < 2 || RequestType(request[1]) != RequestSchedule {
		return nil
	}

	q, malformed := decodeRequest(request)
	if malformed != nil {
		return nil // it gets no timers
	}
	return []byte(q.First)
}
