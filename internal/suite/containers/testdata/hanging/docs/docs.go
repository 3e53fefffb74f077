// Package docs has the name that generators of API descriptions use. The shipped .dockerignore must keep it.
package docs

// Title is the name of the API.
const Title = "Orders"
