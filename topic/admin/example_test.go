package admin_test

import (
	"context"
	"errors"
	"log"
	"net/http"
	"os"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin"
)

func Example() {
	var node *stele.Node // from stele.Open
	h, err := admin.New(node, admin.Config{Token: os.Getenv("STELE_TOKEN"), Hosts: []string{"orders.example.com"}})
	if err != nil {
		log.Fatal(err)
	}
	defer h.Close(context.Background())

	mux := http.NewServeMux()
	mux.Handle("/admin/", http.StripPrefix("/admin", h))
	log.Print(http.ListenAndServe(":8080", mux))
}

// A host with its own login decides what each user may do.
func ExampleConfig_authenticate() {
	var node *stele.Node                                           // from stele.Open
	var session func(*http.Request) (name string, onCall, ok bool) // the host's
	h, err := admin.New(node, admin.Config{Authenticate: func(r *http.Request) (admin.User, error) {
		switch name, onCall, ok := session(r); {
		case !ok:
			return admin.User{}, errors.New("not logged in")
		case onCall:
			return admin.User{Name: name, Access: admin.Change}, nil
		default:
			return admin.User{Name: name, Access: admin.Describe}, nil
		}
	}})
	if err != nil {
		log.Fatal(err)
	}
	http.Handle("/admin/", http.StripPrefix("/admin", h))
}
