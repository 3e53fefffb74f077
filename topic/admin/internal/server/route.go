package server

import (
	"context"
	"net/http"

	"github.com/stelelog/stele/topic/admin/internal/api"
)

// A handler serves a route. If it returns an error, it has not responded.
type handler = func(http.ResponseWriter, *http.Request) error

// An action does the work of a route, within the request's timeout.
type action[T any] = func(context.Context, *http.Request, *params) (T, error)

// respond returns a handler that accepts the known parameters and responds with the
// result of call.
func respond[T any](status int, call action[T], known ...string) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		p := newParams(r, known...)
		ctx, cancel := p.within(r)
		defer cancel()
		if p.err != nil {
			return p.err
		}
		result, err := call(ctx, r, p)
		switch {
		case err != nil:
		case status == http.StatusNoContent:
			w.WriteHeader(status)
		default:
			writeJSON(w, status, result)
		}
		return err
	}
}

// lookup is respond with status 200.
func lookup[T any](call action[T], known ...string) handler {
	return respond(http.StatusOK, call, known...)
}

// order is lookup for a call that describes what it did.
func order(call action[string], known ...string) handler {
	return lookup(func(ctx context.Context, r *http.Request, p *params) (api.OrderAnswer, error) {
		done, err := call(ctx, r, p)
		return api.OrderAnswer{Done: done}, err
	}, known...)
}

// noContent is respond for a call without a result.
func noContent(call func(context.Context, *http.Request, *params) error, known ...string) handler {
	return respond(http.StatusNoContent, func(ctx context.Context, r *http.Request, p *params) (any, error) {
		return nil, call(ctx, r, p)
	}, known...)
}

// withBody is respond for a request with a JSON body and no parameters.
func withBody[B, T any](status int, call func(context.Context, *http.Request, B) (T, error)) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		return respond(status, func(ctx context.Context, r *http.Request, _ *params) (result T, err error) {
			var body B
			if err := readJSON(w, r, &body); err != nil {
				return result, err
			}
			return call(ctx, r, body)
		})(w, r)
	}
}
