package ui

import (
	"bytes"
	"net/http"
	"strings"

	"github.com/musterhq/muster/internal/apicall/report"
	"github.com/musterhq/muster/ui/reportpage"
)

const reportPath = "report"

// serveReport responds with the report of a month, as a document or as a file.
func (s *Server) serveReport(w http.ResponseWriter, r *http.Request) {
	form := r.URL.Query()
	query := report.Query{Month: form.Get("month"), Namespace: strings.TrimSpace(form.Get("namespace")), Selector: form.Get("selector")}
	read, err := s.reports.Read(r.Context(), query)
	page := reportpage.NewPage(s.cfg.Site, s.cfg.Logo != nil, query)
	code := http.StatusOK
	if err != nil {
		code = page.ShowError(err)
	} else {
		page.ShowReport(read, query)
	}
	var body bytes.Buffer
	contentType, fileName := "text/html", ""
	switch format := form.Get("format"); {
	case err != nil || format == "":
		err = s.templates.ExecuteTemplate(&body, reportPath, page)
	case format == "csv":
		contentType, fileName = "text/csv", "uptime-"+read.Month.String()+".csv"
		err = read.WriteCSV(&body)
	case format == "outages":
		contentType, fileName = "text/csv", "outages-"+read.Month.String()+".csv"
		err = read.WriteOutagesCSV(&body)
	case format == "json":
		contentType, fileName = "application/json", "uptime-"+read.Month.String()+".json"
		err = read.WriteJSON(&body)
	default:
		http.Error(w, "format: want csv, outages or json", http.StatusBadRequest)
		return
	}
	if err != nil {
		s.answerWithBug(w, reportPath, err)
		return
	}
	if fileName != "" {
		w.Header().Set("Content-Disposition", `attachment; filename="`+fileName+`"`)
	}
	w.Header().Set("Content-Type", contentType+"; charset=utf-8")
	w.WriteHeader(code)
	_, _ = body.WriteTo(w) // fails only if the client has gone
}
