package shop;

import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpSession;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** A web application whose sessions Spring Session keeps via Lettuce. */
@SpringBootApplication
@RestController
public class Shop {
    public static void main(String[] args) {
        SpringApplication.run(Shop.class, args);
    }

    @GetMapping("/visit")
    String visit(HttpSession session) {
        Integer before = (Integer) session.getAttribute("visits");
        session.setAttribute("visits", before == null ? 1 : before + 1);
        return show(session);
    }

    @GetMapping("/show")
    String show(HttpSession session) {
        Object visits = session.getAttribute("visits");
        return visits == null ? "0" : visits.toString();
    }

    @GetMapping("/login")
    String login(HttpServletRequest request) {
        request.changeSessionId();
        return show(request.getSession());
    }

    @GetMapping("/logout")
    String logout(HttpSession session) {
        session.invalidate();
        return "0";
    }
}
