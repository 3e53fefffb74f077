package client

import (
	"bytes"
	"io"
	"sync"
	"time"
)

// holdTime is how long a body waits for the node to ask for it. A proxy may never do so.
const holdTime = time.Second

// A heldBody is a request body that is sent when the node asks for it ("Expect: 100-continue").
//
// A node that stops resets the connections that it has not begun to serve, and a reset alone
// does not say whether the request took effect. Nodes read the whole body before they act, so
// a request whose body was never sent has had no effect.
type heldBody struct {
	mu        sync.Mutex
	rest      *bytes.Reader
	withdrawn bool
}

func (b *heldBody) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.withdrawn {
		return 0, io.ErrClosedPipe
	}
	return b.rest.Read(p)
}

// withdraw ends the sending, and reports whether the node lacks any of the body.
func (b *heldBody) withdraw() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.withdrawn = true
	return b.rest.Len() > 0
}
