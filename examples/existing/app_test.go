package main

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/topic/service"
	"github.com/stelelog/stele/topic/topictest"
)

// signUp posts an address to the app's routes, and returns the response's status.
func signUp(a *app, email string) int {
	r := httptest.NewRequest(http.MethodPost, "/signups", strings.NewReader("email="+email))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	w := httptest.NewRecorder()
	a.routes().ServeHTTP(w, r)
	return w.Code
}

// A signup is welcomed although a node is down and the first mail fails.
func TestSetup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var attempts atomic.Int32
		sent := make(chan string, 10)
		a := &app{name: "Teas", sendMail: func(_ context.Context, to, text string) error {
			if attempts.Add(1) == 1 {
				return errors.New("the mail server is down")
			}
			sent <- to + ": " + text
			return nil
		}}
		c := topictest.Start(t, 3)
		s, err := service.Start(t.Context(), c.Node(0), service.Config{}, a.setup)
		require.NoError(t, err)
		defer s.Stop(t.Context())

		c.Kill(2)
		require.Equal(t, http.StatusAccepted, signUp(a, "ann@example.com"))
		select {
		case mail := <-sent:
			require.Equal(t, "ann@example.com: Welcome to Teas", mail)
		case <-time.After(time.Minute):
			t.Fatal("no mail was sent")
		}
	})
}

func TestSignUpRefuses(t *testing.T) {
	a := new(app)
	require.Equal(t, http.StatusBadRequest, signUp(a, "ann"))
	require.Equal(t, http.StatusServiceUnavailable, signUp(a, "ann@example.com"), "before setup")
}
