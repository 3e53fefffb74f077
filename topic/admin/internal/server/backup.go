package server

import (
	"context"
	"math"
	"net/http"
	"strings"
	"time"

	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/backup"
)

// maxCursor bounds the body of a backup request, in bytes.
const maxCursor = 44 << 20

// A transfer is a request and response of any length. Only each read and write has a deadline.
type transfer struct {
	w       http.ResponseWriter
	r       *http.Request
	written bool
}

func (t *transfer) Read(p []byte) (int, error) {
	control := http.NewResponseController(t.w)
	_ = control.SetReadDeadline(time.Now().Add(bodyTimeout))
	defer control.SetReadDeadline(time.Time{}) // or it would cancel the request after the body
	return t.r.Body.Read(p)
}

func (t *transfer) Write(p []byte) (int, error) {
	if !t.written {
		t.w.Header().Set("Content-Type", "application/octet-stream")
		t.w.Header().Set("Trailer", api.BackupError)
		t.written = true
	}
	_ = http.NewResponseController(t.w).SetWriteDeadline(time.Now().Add(writeTimeout))
	return t.w.Write(p)
}

// untilStop returns the request's context, which also ends when the node stops.
func (s *Server) untilStop(r *http.Request) (context.Context, func()) {
	ctx, cancel := context.WithCancel(r.Context())
	stop := context.AfterFunc(s.life, cancel)
	return ctx, func() { stop(); cancel() }
}

func (p *params) list(name string) []string {
	return strings.FieldsFunc(p.values.Get(name), func(r rune) bool { return r == ',' })
}

func (s *Server) backup(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r, "topics", "accept-loss")
	cfg := backup.Config{Topics: p.list("topics"), AcceptLoss: p.flag("accept-loss")}
	if p.err != nil {
		return p.err
	}
	since, err := readAll(w, r, maxCursor)
	if err != nil {
		return err
	}
	ctx, cancel := s.untilStop(r)
	defer cancel()
	out := &transfer{w: w}
	cfg.Since = backup.Cursor(since)
	_, err = backup.Write(ctx, s.node, out, cfg)
	if err != nil && out.written {
		_, _ = out.Write(nil) // renews the deadline
		w.Header().Set(api.BackupError, err.Error())
		return nil
	}
	return err
}

func (s *Server) restore(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r, "topics", "rename", "replicas", "no-retention", "no-groups", "no-queues", "no-attachments")
	cfg := backup.RestoreConfig{
		Topics: p.list("topics"), Rename: map[string]string{}, Replicas: uint32(p.number("replicas", math.MaxUint32, 0)),
		NoRetention: p.flag("no-retention"), NoGroups: p.flag("no-groups"),
		NoQueues: p.flag("no-queues"), NoAttachments: p.flag("no-attachments"),
	}
	for _, pair := range p.list("rename") {
		from, to, ok := strings.Cut(pair, "=")
		if _, repeated := cfg.Rename[from]; !ok || repeated {
			p.fail("rename=%q: want OLD=NEW, once for each topic", pair)
		}
		cfg.Rename[from] = to
	}
	if p.err != nil {
		return p.err
	}
	ctx, cancel := s.untilStop(r)
	defer cancel()
	restored, err := backup.Restore(ctx, s.node, cfg, &transfer{w: w, r: r})
	if err == nil {
		writeJSON(w, http.StatusOK, api.RestoredBackup{Topics: append([]string{}, restored.Topics...)})
	}
	return err
}
