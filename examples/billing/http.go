package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"time"

	"github.com/stelelog/stele"
)

const (
	callTimeout  = 20 * time.Second // outlasts a fail-over
	maxBodyBytes = 1024
	maxCents     = 1_000_000_000 // keeps a balance far from an overflow
)

var (
	// Names become parts of keys, so they must not contain a slash.
	validName = regexp.MustCompile(`^[\w-]{1,64}$`)

	errBadName   = errors.New("a name or ID has 1 to 64 letters, digits, dashes and underscores")
	errBadCharge = fmt.Errorf(`want {"Cents":N}, with N from -%d to %[1]d and not 0`, maxCents)
)

func (b *billing) route(mux *http.ServeMux) {
	const account = "/tenants/{tenant}/accounts/{account}"
	mux.Handle("PUT "+account, handler(b.putAccount))
	mux.Handle("GET "+account, handler(b.getAccount))
	mux.Handle("PUT "+account+"/charges/{id}", handler(b.putCharge))
	mux.Handle("POST "+account+"/charges/{id}/skip", handler(b.postSkip))
	mux.Handle("GET /stopped", handler(b.getStopped))
}

func accountOf(r *http.Request) AccountID {
	return AccountID{Tenant: r.PathValue("tenant"), Name: r.PathValue("account")}
}

func (b *billing) putAccount(ctx context.Context, _ http.ResponseWriter, r *http.Request) error {
	return b.open(ctx, accountOf(r))
}

func (b *billing) getAccount(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	statement, err := b.statement(ctx, accountOf(r))
	if err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(statement)
}

func (b *billing) putCharge(ctx context.Context, w http.ResponseWriter, r *http.Request) error {
	var body struct{ Cents int64 }
	err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxBodyBytes)).Decode(&body)
	if err != nil || body.Cents == 0 || body.Cents < -maxCents || body.Cents > maxCents {
		return errBadCharge
	}
	return b.submit(ctx, Charge{Account: accountOf(r), ID: r.PathValue("id"), Cents: body.Cents})
}

func (b *billing) postSkip(ctx context.Context, _ http.ResponseWriter, r *http.Request) error {
	return b.skip(ctx, accountOf(r), r.PathValue("id"))
}

func (b *billing) getStopped(ctx context.Context, w http.ResponseWriter, _ *http.Request) error {
	stops, err := b.stopped(ctx)
	if err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(stops)
}

// A handler gets a deadline and a path with valid names. Its error becomes the response. After a status
// of 500 or 503, every request is safe to repeat.
type handler func(context.Context, http.ResponseWriter, *http.Request) error

func (h handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	for _, part := range []string{"tenant", "account", "id"} {
		if name := r.PathValue(part); name != "" && !validName.MatchString(name) {
			http.Error(w, errBadName.Error(), http.StatusBadRequest)
			return
		}
	}

	ctx, cancel := context.WithTimeout(r.Context(), callTimeout)
	defer cancel()

	switch err := h(ctx, w, r); {
	case errors.Is(err, errBadCharge):
		http.Error(w, err.Error(), http.StatusBadRequest)
	case errors.Is(err, errNotPending):
		http.Error(w, err.Error(), http.StatusConflict)
	case err != nil:
		http.Error(w, err.Error(), stele.HTTPStatus(err))
	}
}
