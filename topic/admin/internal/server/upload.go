package server

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/backup"
)

const maxUploads = 8 // of a node, including the finished ones that it remembers

func uploadOps() []declaration {
	return []declaration{
		unary("beginUpload", "POST /restore/uploads", Change, (*Server).beginUpload,
			"begin a restore whose files follow in pieces\nIt is for a proxy that limits the size of a body."),
		unary("continueUpload", "PUT /restore/uploads/{upload}", Change, (*Server).continueUpload,
			"send a piece of an upload, of up to 1 MiB\n"+
				"It is safe to repeat. After the last piece, repeat it with end and no body until the response has done. "+
				"A node that does not have the upload responds with upload_not_found.").op().consumes(backupType),
	}
}

var errNoUpload = &requestError{
	http.StatusServiceUnavailable,
	stele.OutcomeRetry,
	"this node does not have the upload: another node began it, or it has expired",
}

// An upload is a restore that runs between requests, and reads their bodies.
type upload struct {
	pieces   chan []byte   // closed at the end
	done     chan struct{} // closed when restored and err are set
	restored backup.Summary
	err      error

	turn     chan struct{} // a lock of what follows, which a request can give up waiting for
	received int64         // bytes
	ended    bool
}

// uploads holds a server's uploads by their random IDs.
type uploads struct {
	sync.Mutex
	byID map[string]*upload
}

// add returns the ID of a new upload, or "" if too many are in progress.
func (all *uploads) add(u *upload) string {
	all.Lock()
	defer all.Unlock()
	for id, old := range all.byID {
		if len(all.byID) >= maxUploads && old.isDone() {
			delete(all.byID, id)
		}
	}
	if len(all.byID) >= maxUploads {
		return ""
	}
	id := rand.Text()
	all.byID[id] = u
	return id
}

func (all *uploads) find(id string) *upload {
	all.Lock()
	defer all.Unlock()
	return all.byID[id]
}

func (u *upload) isDone() bool {
	select {
	case <-u.done:
		return true
	default:
		return false
	}
}

// An uploadReader reads an upload's pieces.
type uploadReader struct {
	ctx    context.Context
	pieces <-chan []byte
	rest   []byte
}

func (r *uploadReader) Read(p []byte) (int, error) {
	if len(r.rest) == 0 {
		select {
		case r.rest = <-r.pieces:
		case <-r.ctx.Done():
			return 0, errStopping
		case <-time.After(restorePatience):
			return 0, fmt.Errorf("no piece of the upload came for %v", restorePatience)
		}
	}
	if len(r.rest) == 0 {
		return 0, io.EOF
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

func (s *Server) beginUpload(_ context.Context, in restoreIn) (api.Upload, error) {
	cfg, err := in.config()
	if err != nil {
		return api.Upload{}, err
	}

	if !s.desk.enter() {
		return api.Upload{}, errStopping
	}
	u := &upload{pieces: make(chan []byte), done: make(chan struct{}), turn: make(chan struct{}, 1)}
	id := s.uploads.add(u)
	if id == "" {
		s.desk.leave()
		text := fmt.Sprintf("the node has %d uploads in progress", maxUploads)
		return api.Upload{}, &requestError{http.StatusServiceUnavailable, stele.OutcomeRetry, text}
	}

	go func() {
		defer s.desk.leave()
		defer close(u.done)
		u.restored, u.err = backup.Restore(s.lifetime, s.node, cfg, &uploadReader{ctx: s.lifetime, pieces: u.pieces})
	}()
	return api.Upload{ID: id}, nil
}

type pieceIn struct {
	Upload string `param:"upload,private" help:"<ID> of the upload"`
	Offset int64  `param:"offset" help:"<number> of bytes before this piece"`
	End    bool   `param:"end" help:"nothing follows"`
	Body   []byte
}

// continueUpload responds when the restore has taken the piece or has ended, or after the timeout.
func (s *Server) continueUpload(ctx context.Context, in pieceIn) (api.Upload, error) {
	u := s.uploads.find(in.Upload)
	if u == nil {
		return api.Upload{}, errNoUpload
	}

	select {
	case u.turn <- struct{}{}:
		defer func() { <-u.turn }()
	case <-ctx.Done():
		return api.Upload{}, &requestError{http.StatusServiceUnavailable, stele.OutcomeRetry, "another piece of the upload is waiting"}
	}

	// A piece below u.received is a retry. It matches no case, and only gets the current state.
	switch {
	case in.Offset > u.received, in.End != (len(in.Body) == 0), in.End && in.Offset != u.received, !in.End && u.ended:
		return api.Upload{}, badRequest("the upload has %d bytes: want a piece at that offset, or its end", u.received)
	case in.End:
		if !u.ended {
			u.ended = true
			close(u.pieces)
		}
		select {
		case <-u.done:
		case <-ctx.Done():
		}
	case in.Offset == u.received:
		select {
		case u.pieces <- in.Body:
			u.received += int64(len(in.Body))
		case <-u.done:
		case <-ctx.Done():
		}
	}

	if !u.isDone() {
		return api.Upload{ID: in.Upload, Received: u.received}, nil
	}
	return api.Upload{
		ID:       in.Upload,
		Received: u.received,
		Done:     true,
		Topics:   u.restored.Topics,
		Skipped:  u.restored.Skipped,
		LeftOut:  u.restored.LeftOut,
	}, u.err
}
