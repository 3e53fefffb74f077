package transport

// readFrame reads the next frame. A client's request first needs space in its quota, which
// execute releases. One that gets none is rejected here.
func (c *conn) readFrame(limit int) (frameKind, []byte, error) {
	if err := c.awaitFrame(); err != nil {
		return 0, nil, err
	}

	for c.quota != nil {
		header, err := c.br.Peek(frameHeaderSize)
		if err != nil {
			return 0, nil, err
		}
		kind, n, err := parseFrameHeader(header, limit)
		if err != nil || kind != frameRequest {
			limit = maxHandshakeBody // the largest other frame is an identity
			break
		}
		if c.quota.admit(c.ctx, n) {
			break
		}

		id, err := skipRequest(c.br, n)
		if err == nil {
			err = c.rejectCall(id)
		}
		if err == nil {
			err = c.awaitFrame()
		}
		if err != nil {
			return 0, nil, err
		}
	}
	return readFrame(c.br, &c.header, limit)
}
