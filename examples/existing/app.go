package main

import (
	"context"
	"fmt"
	"net/http"
	"net/mail"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/service"
	"github.com/stelelog/stele/topic/typed"
)

const (
	welcomeQueue  = "welcome"
	failedSignups = "failed-signups" // the topic of the queue's dead letters
	maxBodyBytes  = 4096
)

// signups holds the address of each new customer.
var signups = typed.JSON[string]("signups", nil)

// An app is the service. Stele adds its producer and its setup method.
type app struct {
	name     string
	sendMail func(ctx context.Context, to, text string) error
	producer atomic.Pointer[stele.Producer] // nil until setup has succeeded
}

// setup declares what the app needs, and registers its workers. It is safe to repeat.
func (a *app) setup(ctx context.Context, s *service.Service) error {
	month := stele.TopicConfig{Retention: stele.Retention{Age: 30 * 24 * time.Hour}}
	for _, name := range []string{signups.Name, failedSignups} {
		if _, err := s.Node.EnsureTopic(ctx, name, month); err != nil {
			return err
		}
	}
	cfg := stele.QueueConfig{DeadLetter: failedSignups, MaxAttempts: 100} // retries for over an hour
	if _, err := s.Node.EnsureQueue(ctx, signups.Name, welcomeQueue, cfg); err != nil {
		return err
	}
	producer, err := s.Producer()
	if err != nil {
		return err
	}

	s.WorkWith(signups.Name, welcomeQueue, queue.WorkConfig{Workers: 4}, signups.Worker(a.welcome))
	a.producer.Store(producer)
	return nil
}

// welcome handles one job. After a crash, a customer may get the mail twice.
func (a *app) welcome(ctx context.Context, to string) error {
	return a.sendMail(ctx, to, "Welcome to "+a.name)
}

func (a *app) routes() *http.ServeMux {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /{$}", a.home)
	mux.HandleFunc("POST /signups", a.signUp)
	return mux
}

// home does not need Stele, so it works while the cluster is unavailable.
func (a *app) home(w http.ResponseWriter, _ *http.Request) {
	fmt.Fprintln(w, "This is", a.name)
}

// signUp responds once the job of sending the mail is durable.
func (a *app) signUp(w http.ResponseWriter, r *http.Request) {
	r.Body = http.MaxBytesReader(w, r.Body, maxBodyBytes)
	to, err := mail.ParseAddress(r.PostFormValue("email"))
	if err != nil {
		http.Error(w, "want an address in the form field email", http.StatusBadRequest)
		return
	}

	producer := a.producer.Load()
	if producer == nil {
		http.Error(w, "the service is starting", http.StatusServiceUnavailable)
		return
	}

	ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
	defer cancel()
	switch _, err := signups.Produce(ctx, producer, to.Address); {
	case err == nil:
		w.WriteHeader(http.StatusAccepted)
	case stele.OutcomeOf(err) == stele.OutcomeUnknown:
		http.Error(w, "you may have been signed up; try again if no mail arrives", http.StatusInternalServerError)
	default:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}
